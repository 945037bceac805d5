# Keep a majority, whatever the number of replicas: Kubernetes rounds the percentage up.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: zraft
  labels:
    app.kubernetes.io/name: zraft
spec:
  minAvailable: 51%
  selector:
    matchLabels:
      app.kubernetes.io/name: zraft
