{{- /* With --reuse-values, the values may be those of a chart that lacked this one. */}}
{{- $http := .Values.httpAddress | default "0.0.0.0" -}}
# Hosts with one node each. They form the cluster with the hosts file.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote .Release.Name }}
  labels:
    app.kubernetes.io/name: zraft
    app.kubernetes.io/instance: {{ quote .Release.Name }}
spec:
  serviceName: {{ quote .Release.Name }}
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel  # after a power failure, no pod can be ready before the others run
  selector:
    matchLabels:
      app.kubernetes.io/name: zraft
      app.kubernetes.io/instance: {{ quote .Release.Name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: zraft
        app.kubernetes.io/instance: {{ quote .Release.Name }}
    spec:
      terminationGracePeriodSeconds: 60
      {{- include "zraft.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:  # a machine that fails must not take two voters along
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: zraft
                  app.kubernetes.io/instance: {{ quote .Release.Name }}
      containers:
        - name: zraft
          {{- include "zraft.container" . | nindent 10 }}
          args:
            - zraft
            - host
            - run
            - --host
            - $(POD_NAME).{{ .Release.Name }}.$(POD_NAMESPACE).svc
            - --http
            - {{ printf (contains ":" $http | ternary "[%s]:21099" "%s:21099") $http | quote }}
            {{- if .Values.restore }}
            - --no-create
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: ZRAFT_HOSTS
              value: /etc/zraft/hosts.toml
            {{- include "zraft.env" . | nindent 12 }}
          ports:
            - name: supervisor
              containerPort: 21000
            - name: control
              containerPort: 21001
            - name: client
              containerPort: 21002
            - name: peer
              containerPort: 21003
            - name: bulk
              containerPort: 21004
            - name: http
              containerPort: 21099
          readinessProbe:
            httpGet:
              path: /ready
              port: http
            timeoutSeconds: 5  # the default of 1 s is less than an answer may take
          startupProbe:  # fails until the cluster is created: allow a day
            httpGet:
              path: /live
              port: http
            timeoutSeconds: 5
            periodSeconds: 10
            failureThreshold: 8640
          livenessProbe:  # it does not ask for a leader; a restart would not bring one
            httpGet:
              path: /live
              port: http
            timeoutSeconds: 5
            periodSeconds: 10
            failureThreshold: 6
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/zraft
            - name: tmp
              mountPath: /tmp
            - name: hosts
              mountPath: /etc/zraft
              readOnly: true
      volumes:
        - name: tmp
          emptyDir: {}
        - name: hosts
          secret:
            secretName: {{ .Release.Name }}-keys  # no pod starts before it exists
            defaultMode: 0440
            items: [{key: hosts.toml, path: hosts.toml}]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]  # a disk, not a network file system
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
