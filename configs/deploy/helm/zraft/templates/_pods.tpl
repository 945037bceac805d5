{{/* What the pods of hosts and jobs share. */}}
{{- define "zraft.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false  # Kubernetes would set ZRAFT_… variables of its own
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # `Always` opens every file to the group at each start, which `host run` has to undo.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "zraft.container" -}}
image: {{ quote .Values.image }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* Hosts and jobs must load the same code, to compute the same build. */}}
{{- define "zraft.env" -}}
- name: ZRAFT_MACHINE_OBJECTS
  value: {{ join " " .Values.objects | quote }}
{{- range $name, $value := mergeOverwrite (dict "ZRAFT_BUILD_TAG" .Values.image) (.Values.env | default dict) }}
- name: {{ quote $name }}
  {{- /* Without toJson, a large number would become 1e+09. */}}
  value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
{{- end }}
{{- end }}

{{/* Not those of the hosts: the Service and the disruption budget must not count a job. */}}
{{- define "zraft.jobLabels" -}}
app.kubernetes.io/name: zraft-job
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{/* The spec of a pod that runs `args` with the admin's key; with `backups`, in their volume. */}}
{{- define "zraft.job" -}}
restartPolicy: Never
{{ include "zraft.pod" .chart }}
containers:
  - name: zraft
    {{- include "zraft.container" .chart | nindent 4 }}
    args: {{ toJson .args }}
    terminationMessagePolicy: FallbackToLogsOnError
    resources: {{ toJson .chart.Values.resources }}  # it loads the whole state, as a node does
    env:
      - name: ZRAFT_ACCESS_FILE
        value: /etc/zraft/admin.zraft
      {{- include "zraft.env" .chart | nindent 6 }}
      {{- if .backups }}
      - name: KEEP_DAYS
        value: {{ quote .chart.Values.backup.keepDays }}
      {{- else }}
      - name: ZRAFT_REPLICAS  # not a flag, which an older image would refuse
        value: {{ quote .chart.Values.replicas }}
      {{- end }}
    volumeMounts:
      - name: admin
        mountPath: /etc/zraft
        readOnly: true
      - name: tmp
        mountPath: /tmp
    {{- if .backups }}
      - name: backups
        mountPath: /backups
    workingDir: /backups
    {{- end }}
volumes:
  - name: admin
    secret:
      secretName: {{ .chart.Release.Name }}-keys
      defaultMode: 0440
      items: [{key: admin.zraft, path: admin.zraft}]
  - name: tmp
    emptyDir: {}
  {{- if .backups }}
  - name: backups
    persistentVolumeClaim:
      claimName: {{ .chart.Release.Name }}-backups
  {{- end }}
{{- end }}
