apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.poold
spec:
  attachRequired: true
  fsGroupPolicy: File
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: pool
provisioner: csi.poold
allowVolumeExpansion: true
