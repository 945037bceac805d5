# kubectl apply -k configs/deploy/kubernetes
# To change something, write a kustomization of your own with this one among its `resources`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - statefulset.yaml
  - service.yaml
  - disruption-budget.yaml
  - network-policy.yaml
images:
  - name: zraft
    newName: zraft  # registry.example/zraft
    newTag: 0.16.0
