# weft as the network of a Kubernetes cluster. docs/kubernetes.md says which values to adapt first.
#
#   kubectl create secret generic weft -n kube-system --from-literal=password="$(openssl rand -hex 16)"
#   kubectl apply -f dist/kubernetes.yaml
#
# Keep the DaemonSet last: when all this is deleted, its pods notice that their rights are gone, and remove the network
# from their nodes.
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
      tolerations:
      - operator: Exists
      # A service called `weft` would set WEFT_PORT.
      enableServiceLinks: false
      containers:
      - name: weft
        image: weft:latest
        imagePullPolicy: IfNotPresent
        args: [launch, --foreground, --takeover]
        env:
        - name: WEFT_KUBERNETES
          value: "yes"
        - name: WEFT_KUBERNETES_NODE
          valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
        # The addresses of pods. Where kube-proxy has a --cluster-cidr (kubeadm's --pod-network-cidr), this must be the same.
        - name: WEFT_IPALLOC_RANGE
          value: 10.32.0.0/12
        - name: WEFT_PASSWORD
          valueFrom: { secretKeyRef: { name: weft, key: password } }
        # Docker is no concern of this router.
        - name: WEFT_DOCKER_SOCKET
          value: "off"
        - name: WEFT_NO_PLUGIN
          value: "yes"
        - name: WEFT_NO_PROXY
          value: "yes"
        securityContext:
          # Where nodes have AppArmor: its profile for containers is not made for routers. Kubernetes knows this line from 1.30 on.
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
          requests: { cpu: 50m, memory: 50Mi }
        volumeMounts:
        - { name: run, mountPath: /run/weft }
        - { name: state, mountPath: /var/lib/weft }
        - { name: tun, mountPath: /dev/net/tun }
        - { name: xtables, mountPath: /run/xtables.lock }
      # Installs the CNI plugin as soon as the router has an address for this host.
      - name: cni
        image: weft:latest
        imagePullPolicy: IfNotPresent
        args: [setup, kubernetes, --stay]
        readinessProbe:
          exec: { command: [weft, setup, kubernetes, --check] }
          timeoutSeconds: 5
          periodSeconds: 5
        resources:
          requests: { cpu: 1m, memory: 10Mi }
        volumeMounts:
        - { name: run, mountPath: /run/weft }
        - { name: plugins, mountPath: /opt/cni/bin }
        - { name: networks, mountPath: /etc/cni/net.d }
      volumes:
      - { name: run, hostPath: { path: /run/weft, type: DirectoryOrCreate } }
      - { name: state, hostPath: { path: /var/lib/weft, type: DirectoryOrCreate } }
      - { name: tun, hostPath: { path: /dev/net/tun, type: CharDevice } }
      - { name: xtables, hostPath: { path: /run/xtables.lock, type: FileOrCreate } }
      - { name: plugins, hostPath: { path: /opt/cni/bin, type: DirectoryOrCreate } }
      - { name: networks, hostPath: { path: /etc/cni/net.d, type: DirectoryOrCreate } }
