apiVersion: v1
kind: ServiceAccount
metadata:
  name: weft
  namespace: {{ .Release.Namespace }}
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
  namespace: {{ .Release.Namespace }}
