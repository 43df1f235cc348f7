apiVersion: apps/v1
kind: Deployment
metadata:
  name: pool-csi-controller
  namespace: kube-system
spec:
  replicas: 1
  selector:
    matchLabels: {app: pool-csi-controller}
  template:
    metadata:
      labels: {app: pool-csi-controller}
    spec:
      nodeSelector: {kubernetes.io/os: linux}
      serviceAccountName: pool-csi
      priorityClassName: system-cluster-critical
      tolerations:
        - {key: node-role.kubernetes.io/control-plane, effect: NoSchedule}
      securityContext:
        runAsUser: 65534
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          image: localhost/pool-csi
          args: [controller, --config=/etc/pool-csi/config.toml]
          securityContext: &unprivileged
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - &socket {name: socket, mountPath: /csi}
            - {name: config, mountPath: /etc/pool-csi, readOnly: true}
        - name: provisioner
          image: registry.k8s.io/sig-storage/csi-provisioner:v6.2.0
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=90s, --extra-create-metadata]
          securityContext: *unprivileged
          volumeMounts: [*socket]
        - name: attacher
          image: registry.k8s.io/sig-storage/csi-attacher:v4.11.0
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=90s]
          securityContext: *unprivileged
          volumeMounts: [*socket]
        - name: resizer
          image: registry.k8s.io/sig-storage/csi-resizer:v2.1.0
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=90s, --handle-volume-inuse-error=false]
          securityContext: *unprivileged
          volumeMounts: [*socket]
        - name: snapshotter
          image: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=90s]
          securityContext: *unprivileged
          volumeMounts: [*socket]
      volumes:
        - name: socket
          emptyDir: {}
        - name: config
          secret: {secretName: pool-csi}
