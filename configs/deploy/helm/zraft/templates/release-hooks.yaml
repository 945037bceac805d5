{{- /* The two steps of a release. Both run in the image that the hosts are to get. */}}
{{- $prepare := dict "name" "prepare" "flag" (ternary "--prepare" "--check" .Values.hold) "when" "pre-upgrade,pre-rollback" }}
{{- $finish := dict "name" "finish" "flag" "--finish" "when" "post-install,post-upgrade,post-rollback" }}
{{- if not .Values.restore }}
{{- range list $prepare $finish }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-{{ .name }}
  labels:
    {{- include "zraft.jobLabels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .when }}
    helm.sh/hook-delete-policy: before-hook-creation  # its log stays until the next release
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  {{- if eq .name "prepare" }}
  # Helm leaves a job that has timed out, which would hold the commands once its image arrives.
  {{- /* With --reuse-values, the values may be those of a chart that lacked this one. */}}
  activeDeadlineSeconds: {{ $.Values.prepareDeadlineSeconds | default 840 | int }}
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "zraft.jobLabels" $ | nindent 8 }}
    spec:
      {{- include "zraft.job" (dict "chart" $ "args" (list "zraft" "cluster" "deploy" .flag)) | nindent 6 }}
{{- end }}
{{- end }}
