{{- include "duractor.validate" . }}
{{- $name := include "duractor.name" . }}
{{- $seeds := list }}
{{- range $node := untilStep 1 (add1 .Values.replicas | int) 1 }}
{{- $seeds = append $seeds (include "duractor.address" (list $ $node)) }}
{{- $selector := set (include "duractor.selector" $ | fromJson) "duractor/node" (toString $node) }}
{{- $revision := dict "duractor/revision" (include "duractor.revision" (list $ $node)) }}
---
# The pods of a StatefulSet all mount the same Secrets, so each node has a StatefulSet of its own.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-node-{{ $node }}
  labels: {{ toJson $selector }}
spec:
  replicas: 1
  serviceName: {{ $name }}-nodes
  # Otherwise, an upgrade would restart all nodes at once. The Job in rollout.yaml restarts them.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge $revision $selector ($.Values.podLabels | default dict) | toJson }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "duractor.podSpec" (list $ $node) | nindent 6 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ $.Values.storage.size }} }
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: { name: {{ quote $name }} }
data:
  duractor.toml: |
    {{- merge (include "duractor.config" . | fromJson) (dict "discovery" (dict "seeds" $seeds)) | toToml | trim | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-node
  annotations: {{ toJson .Values.serviceAccountAnnotations }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: {{ quote $name }} }
spec:
  # `maxUnavailable` would not count a StatefulSet whose only pod is missing.
  minAvailable: {{ sub .Values.replicas 1 }}
  selector:
    matchLabels: {{ include "duractor.selector" . }}
