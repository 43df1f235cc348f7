# Apply this file once the cluster has the snapshot CRDs and the snapshot controller.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: pool
  annotations:
    snapshot.storage.kubernetes.io/is-default-class: "true"
driver: csi.poold
deletionPolicy: Delete
