{{- define "duractor.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "duractor.clusterName" -}}
{{ dig "cluster" "name" (include "duractor.name" .) (.Values.config | default dict) }}
{{- end }}

{{/* The labels that select all nodes, as JSON. */}}
{{- define "duractor.selector" -}}
{{ dict "duractor/cluster" (include "duractor.name" .) | toJson }}
{{- end }}

{{/* The configuration as JSON, without the seeds, whose changes need no restart. */}}
{{- define "duractor.config" -}}
{{- $own := dict
  "node" (dict "data_dir" "/var/lib/duractor")
  "cluster" (dict "name" (include "duractor.clusterName" .) "bootstrap_expect" (min 3 .Values.replicas))
  "net" (dict "listen" "0.0.0.0:7400")
  "tls" (dict "ca" "/etc/duractor/tls/ca.crt" "cert" "/etc/duractor/tls/tls.crt" "key" "/etc/duractor/tls/tls.key")
  "admin" (dict "listen" "0.0.0.0:9400") -}}
{{ mergeOverwrite (deepCopy (.Values.config | default dict)) $own | toJson }}
{{- end }}

{{/* The remaining templates take a list of the chart's context and a node's number. */}}

{{- define "duractor.address" -}}
{{- $name := include "duractor.name" (first .) -}}
{{ $name }}-node-{{ last . }}-0.{{ $name }}-nodes.{{ (first .).Release.Namespace }}.svc:7400
{{- end }}

{{- define "duractor.tlsSecret" -}}
{{- with (first .).Values.tls.existingSecrets -}}
{{- if lt (len .) (last $) }}
  {{- fail (printf "tls.existingSecrets has no Secret for node %d; name one for each node" (last $)) }}
{{- end -}}
{{ index . (sub (last $) 1) }}
{{- else -}}
{{ include "duractor.name" (first .) }}-node-{{ last . }}-tls
{{- end }}
{{- end }}

{{/* A hash of everything that takes effect only when the node's pod is replaced. */}}
{{- define "duractor.revision" -}}
{{- $values := (first .).Values -}}
{{- $pod := list (include "duractor.podSpec" .) $values.podLabels $values.podAnnotations -}}
{{ append $pod (include "duractor.config" (first .)) | toJson | sha256sum | trunc 16 }}
{{- end }}
