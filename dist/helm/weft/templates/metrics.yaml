{{- if or .Values.metrics.enabled .Values.metrics.serviceMonitor.enabled }}
apiVersion: v1
kind: Service
metadata:
  name: weft-metrics
  namespace: {{ .Release.Namespace }}
  labels: { app: weft }
  annotations: { prometheus.io/scrape: "true", prometheus.io/port: "6782" }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: weft }
  # The pods declare no port: a new one could not start beside the old one then.
  ports:
  - { name: metrics, port: 6782 }
{{- if .Values.metrics.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: weft
  namespace: {{ .Release.Namespace }}
  labels: {{ toJson .Values.metrics.serviceMonitor.labels }}
spec:
  jobLabel: app
  selector:
    matchLabels: { app: weft }
  endpoints:
  - port: metrics
{{- end }}
{{- end }}
