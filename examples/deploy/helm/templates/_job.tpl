{{/*
A hook that runs kubectl commands in order, and stops at the first failure. Takes a dict with the
chart's context `root`, a `name`, the `hooks`, and `steps` that each have a `name` and `args`.
Each command is a container, because the official image has no shell.
*/}}
{{- define "duractor.job" -}}
{{- $values := .root.Values }}
{{- $name := include "duractor.name" .root }}
{{- $common := dict
  "image" $values.rollout.image
  "command" (list "kubectl")
  "resources" (dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "memory" "256Mi"))
  "securityContext" $values.securityContext -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ .name }}
  annotations:
    helm.sh/hook: {{ .hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}-rollout
      securityContext: {{ toJson $values.podSecurityContext }}
      imagePullSecrets: {{ toJson $values.imagePullSecrets }}
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      initContainers:
        {{- range initial .steps }}
        - {{ merge . $common | toJson }}
        {{- end }}
      containers:
        - {{ merge (last .steps) $common | toJson }}
{{- end }}
