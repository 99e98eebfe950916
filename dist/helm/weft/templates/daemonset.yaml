{{- $image := printf "%s:%v" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weft
  namespace: {{ .Release.Namespace }}
  labels: { app: weft }
spec:
  selector:
    matchLabels: { app: weft }
  updateStrategy:
    type: RollingUpdate
    # The new pod starts beside the old one, and takes over from it.
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  template:
    metadata:
      labels: { app: weft }
    spec:
      serviceAccountName: weft
      hostNetwork: true
      priorityClassName: system-node-critical
      nodeSelector: { kubernetes.io/os: linux }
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
      tolerations:
      - operator: Exists
      # A service called `weft` would set WEFT_PORT.
      enableServiceLinks: false
      containers:
      - name: weft
        image: {{ $image }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args: [launch, --foreground, --takeover]
        env:
        - name: WEFT_KUBERNETES
          value: "yes"
        - name: WEFT_KUBERNETES_NODE
          valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
        {{- if not .Values.ranges }}
        # Pods get addresses of the range that kube-proxy or kubeadm have, or else of the next one.
        - name: WEFT_KUBERNETES_RANGE
          value: "yes"
        {{- end }}
        - name: WEFT_IPALLOC_RANGE
          value: {{ .Values.ranges | join "," | default "10.32.0.0/12" }}
        - name: WEFT_PASSWORD
          valueFrom: { secretKeyRef: { name: {{ .Values.password.secret }}, key: password } }
        {{- if .Values.metrics.enabled }}
        - name: WEFT_STATUS_ADDR
          value: "{{ .Values.metrics.address }}:6782"
        - name: WEFT_STATUS_PRIVATE
          value: "yes"
        {{- end }}
        # Docker is no concern of this router.
        - name: WEFT_DOCKER_SOCKET
          value: "off"
        - name: WEFT_NO_PLUGIN
          value: "yes"
        - name: WEFT_NO_PROXY
          value: "yes"
        {{- range $name, $value := .Values.env }}
        - name: {{ $name }}
          value: {{ quote $value }}
        {{- end }}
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
        image: {{ $image }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        args: [setup, kubernetes, --stay, --follow-password=/run/secrets/weft/password{{ if .Values.resetOnRemoval }}, --reset{{ end }}]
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
        resources:
          requests: { cpu: 1m, memory: 10Mi }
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
