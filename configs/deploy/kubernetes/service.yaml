# Names for the pods: zraft-0.zraft.NAMESPACE.svc and so on.
apiVersion: v1
kind: Service
metadata:
  name: zraft
  labels:
    app.kubernetes.io/name: zraft
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # hosts must find each other before any of them is ready
  selector:
    app.kubernetes.io/name: zraft
  ports:
    - name: client
      port: 21002
    - name: http
      port: 21099
