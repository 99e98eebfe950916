# weft as the network of a Kubernetes cluster, see docs/reference/kubernetes.md. `cargo xtask manifest` makes this of the Helm chart.
#
#   kubectl create secret generic weft -n kube-system --from-literal=password="$(openssl rand -hex 16)"
#   kubectl apply -f dist/kubernetes.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weft
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weft
rules:
- apiGroups: [""]
  resources: [nodes, pods, namespaces]
  verbs: [get, list, watch]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, watch]
- apiGroups: [policy.networking.k8s.io]
  resources: [clusternetworkpolicies]
  verbs: [get, list, watch]
# To clear the condition NetworkUnavailable.
- apiGroups: [""]
  resources: [nodes/status]
  verbs: [patch]
# To learn the range of pods.
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [kube-proxy, kubeadm-config]
  verbs: [get]
- apiGroups: [networking.k8s.io]
  resources: [servicecidrs]
  verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weft
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: weft
subjects:
- kind: ServiceAccount
  name: weft
  namespace: kube-system
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weft
  namespace: kube-system
  labels: { app: weft }
spec:
  selector:
    matchLabels: { app: weft }
  updateStrategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
    type: RollingUpdate
  template:
    metadata:
      labels: { app: weft }
    spec:
      serviceAccountName: weft
      hostNetwork: true
      # SELinux lets no confined container write to the node's folders.
      securityContext:
        seLinuxOptions: { type: spc_t }
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - { key: type, operator: NotIn, values: [virtual-kubelet] }
      tolerations:
      - operator: Exists
      # At weft's removal, a pod first waits for a successor, and then cleans its node up.
      terminationGracePeriodSeconds: 90
      # A service called `weft` would set WEFT_PORT.
      enableServiceLinks: false
      containers:
      - name: weft
        image: weft:latest
        imagePullPolicy: IfNotPresent
        args: [launch, --foreground, --takeover]
        env:
        - name: WEFT_DOCKER_SOCKET
          value: "off"
        - name: WEFT_IPALLOC_RANGE
          value: "10.32.0.0/12"
        - name: WEFT_KUBERNETES
          value: "yes"
        - name: WEFT_KUBERNETES_NODE
          valueFrom: {"fieldRef":{"fieldPath":"spec.nodeName"}}
        - name: WEFT_KUBERNETES_RANGE
          value: "yes"
        - name: WEFT_NO_PLUGIN
          value: "yes"
        - name: WEFT_NO_PROXY
          value: "yes"
        - name: WEFT_PASSWORD
          valueFrom: {"secretKeyRef":{"key":"password","name":"weft"}}
        - name: WEFT_STATUS_PRIVATE
          value: "yes"
        securityContext:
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
        resources:
          requests:
            cpu: 50m
            memory: 50Mi
        volumeMounts:
        - { name: run, mountPath: /run/weft }
        - { name: state, mountPath: /var/lib/weft }
        - { name: tun, mountPath: /dev/net/tun }
        - { name: xtables, mountPath: /run/xtables.lock }
      # Installs the CNI plugin as soon as the router has an address for this host.
      - name: cni
        image: weft:latest
        imagePullPolicy: IfNotPresent
        args: [setup, kubernetes, --stay, --follow-password=/run/secrets/weft/password, --reset]
        securityContext:
          appArmorProfile: { type: Unconfined }
          capabilities:
            add: [NET_ADMIN, NET_RAW]
        readinessProbe:
          exec: { command: [weft, setup, kubernetes, --check] }
          timeoutSeconds: 5
          periodSeconds: 5
        resources:
          requests:
            cpu: 1m
            memory: 10Mi
        volumeMounts:
        - { name: run, mountPath: /run/weft }
        - { name: password, mountPath: /run/secrets/weft, readOnly: true }
        - { name: state, mountPath: /var/lib/weft }
        - { name: xtables, mountPath: /run/xtables.lock }
        - { name: plugins, mountPath: /opt/cni/bin }
        - { name: networks, mountPath: /etc/cni/net.d }
      volumes:
      - { name: password, secret: { secretName: weft, defaultMode: 256 } }
      - { name: run, hostPath: { path: /run/weft, type: DirectoryOrCreate } }
      - { name: state, hostPath: { path: /var/lib/weft, type: DirectoryOrCreate } }
      - { name: tun, hostPath: { path: /dev/net/tun, type: CharDevice } }
      - { name: xtables, hostPath: { path: /run/xtables.lock, type: FileOrCreate } }
      - { name: plugins, hostPath: { path: /opt/cni/bin, type: DirectoryOrCreate } }
      - { name: networks, hostPath: { path: /etc/cni/net.d, type: DirectoryOrCreate } }
