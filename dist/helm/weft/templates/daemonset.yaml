{{- $env := dict "WEFT_KUBERNETES" "yes" "WEFT_IPALLOC_RANGE" (.Values.ranges | join "," | default "10.32.0.0/12") }}
{{- $_ := set $env "WEFT_KUBERNETES_NODE" (dict "fieldRef" (dict "fieldPath" "spec.nodeName")) }}
{{- $_ := set $env "WEFT_PASSWORD" (dict "secretKeyRef" (dict "name" .Values.password.secret "key" "password")) }}
{{- if not .Values.ranges }}
{{- $_ := set $env "WEFT_KUBERNETES_RANGE" "yes" }}
{{- end }}
{{- /* Otherwise the router listens at 127.0.0.1:6782, where the kubelet probes it. */}}
{{- if or .Values.metrics.enabled .Values.metrics.serviceMonitor.enabled }}
{{- $_ := set $env "WEFT_STATUS_ADDR" (printf "%s:6782" .Values.metrics.address) }}
{{- end }}
{{- /* This also holds for an address that is given in `env`. */}}
{{- $_ := set $env "WEFT_STATUS_PRIVATE" "yes" }}
{{- /* Docker is no concern of this router. */}}
{{- $env = merge $env (dict "WEFT_DOCKER_SOCKET" "off" "WEFT_NO_PLUGIN" "yes" "WEFT_NO_PROXY" "yes") }}
{{- range $name, $value := .Values.env }}
{{- $_ := set $env $name $value }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weft
  namespace: {{ .Release.Namespace }}
  labels: { app: weft }
spec:
  selector:
    matchLabels: { app: weft }
  {{- if eq .Values.updateStrategy.type "OnDelete" }}
  updateStrategy: { type: OnDelete }
  {{- else }}
  updateStrategy: {{- toYaml .Values.updateStrategy | nindent 4 }}
  {{- end }}
  template:
    metadata:
      labels: { app: weft }
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: weft
      hostNetwork: true
      # SELinux lets no confined container write to the node's folders.
      securityContext:
        seLinuxOptions: { type: spc_t }
      priorityClassName: system-node-critical
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - { key: type, operator: NotIn, values: [virtual-kubelet] }
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
      {{- range . }}
      - name: {{ . }}
      {{- end }}
      {{- end }}
      tolerations: {{- toYaml .Values.tolerations | nindent 6 }}
      # At weft's removal, a pod first waits for a successor, and then cleans its node up.
      terminationGracePeriodSeconds: 90
      # A service called `weft` would set WEFT_PORT.
      enableServiceLinks: false
      containers:
      - name: weft
        image: {{ include "weft.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args: [launch, --foreground, --takeover]
        env: {{- include "weft.env" $env | trim | nindent 8 }}
        securityContext:
          {{- if .Values.privileged }}
          privileged: true
          {{- end }}
          # AppArmor's profile for containers is not made for routers.
          appArmorProfile: { type: Unconfined }
          capabilities:
            add: [NET_ADMIN, NET_RAW]
        # Until then the other probes would be answered by the old pod's router.
        startupProbe:
          exec: { command: [weft, probe] }
          timeoutSeconds: 5
          periodSeconds: 2
          failureThreshold: 60
        livenessProbe:
          httpGet: { host: 127.0.0.1, port: 6782, path: /healthz }
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet: { host: 127.0.0.1, port: 6782, path: /ready }
          timeoutSeconds: 5
          periodSeconds: 3
        resources: {{- toYaml .Values.resources | nindent 10 }}
        volumeMounts:
        - { name: run, mountPath: /run/weft }
        - { name: state, mountPath: /var/lib/weft }
        - { name: tun, mountPath: /dev/net/tun }
        - { name: xtables, mountPath: /run/xtables.lock }
      # Installs the CNI plugin as soon as the router has an address for this host.
      - name: cni
        image: {{ include "weft.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args: [setup, kubernetes, --stay, --follow-password=/run/secrets/weft/password{{ if .Values.resetOnRemoval }}, --reset{{ end }}]
        {{- with .Values.cni.env }}
        env: {{- include "weft.env" . | trim | nindent 8 }}
        {{- end }}
        {{- if .Values.resetOnRemoval }}
        securityContext:
          appArmorProfile: { type: Unconfined }
          capabilities:
            add: [NET_ADMIN, NET_RAW]
        {{- end }}
        readinessProbe:
          exec: { command: [weft, setup, kubernetes, --check] }
          timeoutSeconds: 5
          periodSeconds: 5
        resources: {{- toYaml .Values.cni.resources | nindent 10 }}
        volumeMounts:
        - { name: run, mountPath: /run/weft }
        - { name: password, mountPath: /run/secrets/weft, readOnly: true }
        {{- if .Values.resetOnRemoval }}
        - { name: state, mountPath: /var/lib/weft }
        - { name: xtables, mountPath: /run/xtables.lock }
        {{- end }}
        - { name: plugins, mountPath: /opt/cni/bin }
        - { name: networks, mountPath: /etc/cni/net.d }
      volumes:
      - { name: password, secret: { secretName: {{ .Values.password.secret }}, defaultMode: 256 } }
      - { name: run, hostPath: { path: /run/weft, type: DirectoryOrCreate } }
      - { name: state, hostPath: { path: /var/lib/weft, type: DirectoryOrCreate } }
      - { name: tun, hostPath: { path: /dev/net/tun, type: CharDevice } }
      - { name: xtables, hostPath: { path: /run/xtables.lock, type: FileOrCreate } }
      - { name: plugins, hostPath: { path: {{ .Values.cni.binDir }}, type: DirectoryOrCreate } }
      - { name: networks, hostPath: { path: {{ .Values.cni.confDir }}, type: DirectoryOrCreate } }
