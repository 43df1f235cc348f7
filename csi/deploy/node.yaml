# The driver registers itself with kubelet, so it needs no sidecar.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: pool-csi-node
  namespace: kube-system
spec:
  selector:
    matchLabels: {app: pool-csi-node}
  template:
    metadata:
      labels: {app: pool-csi-node}
    spec:
      nodeSelector: {kubernetes.io/os: linux}
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      # The driver uses no network. This lets it start before the network plugin.
      hostNetwork: true
      tolerations:
        - operator: Exists
      containers:
        - name: driver
          image: localhost/pool-csi
          args:
            - node
            - --node-id=$(NODE_NAME)
            - --max-volumes=15
            - --endpoint=unix:///var/lib/kubelet/plugins_registry/csi.poold.sock
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: dev, mountPath: /dev}
      volumes:
        - name: kubelet
          hostPath: {path: /var/lib/kubelet, type: Directory}
        - name: dev
          hostPath: {path: /dev, type: Directory}
