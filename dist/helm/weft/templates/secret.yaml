{{- if .Values.password.create }}
{{- $kept := lookup "v1" "Secret" .Release.Namespace .Values.password.secret | dig "data" "password" "" }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Values.password.secret }}
  namespace: {{ .Release.Namespace }}
data:
  password: {{ coalesce (.Values.password.value | b64enc) $kept (randAlphaNum 32 | b64enc) }}
{{- end }}
