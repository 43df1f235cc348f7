# kubectl apply -k csi/deploy; see docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [driver.yaml, rbac.yaml, controller.yaml, node.yaml]
images:
  - name: localhost/pool-csi
    # If you have pushed the image to a registry, put its name here.
    newName: localhost/pool-csi
    newTag: 0.5.0
