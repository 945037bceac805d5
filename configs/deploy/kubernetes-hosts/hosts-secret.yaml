apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: zraft
spec:
  template:
    spec:
      containers:
        - name: zraft
          env:
            - name: ZRAFT_HOSTS
              value: /etc/zraft/hosts.toml
          volumeMounts:
            - name: hosts
              mountPath: /etc/zraft
              readOnly: true
      volumes:
        - name: hosts
          secret:
            secretName: zraft-hosts  # no pod starts before it exists
            defaultMode: 0440
