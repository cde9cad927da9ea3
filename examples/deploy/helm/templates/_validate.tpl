{{/* Rejects the mistakes that values.schema.json cannot describe or explain. */}}
{{- define "duractor.validate" -}}
{{- $name := include "duractor.name" . }}
{{- $replicas := int .Values.replicas }}

{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) }}
  {{- fail (printf "the name %q must have at most 40 lowercase letters, digits or '-', and begin with a letter; rename the release or set fullnameOverride" $name) }}
{{- end }}

{{- if and .Values.tls.existingSecrets .Values.tls.issuerRef }}
  {{- fail "set either tls.issuerRef or tls.existingSecrets, not both" }}
{{- end }}

{{- $variables := list }}
{{- range .Values.env }}
  {{- $variables = append $variables .name }}
{{- end }}
{{- range list "node.number" "node.data_dir" "cluster.bootstrap_expect" "net.listen" "net.advertise" "tls.ca" "tls.cert" "tls.key" "discovery.seeds" "admin.listen" "admin.token" }}
  {{- $path := splitList "." . }}
  {{- $section := get ($.Values.config | default dict) (first $path) | default dict }}
  {{- if or (hasKey $section (last $path)) (has (print "DURACTOR_" . | replace "." "_" | upper) $variables) }}
    {{- fail (printf "the chart sets %s itself; remove it from config and env" .) }}
  {{- end }}
{{- end }}
{{- if has "DURACTOR_CONFIG" $variables }}
  {{- fail "the chart sets DURACTOR_CONFIG itself; remove it from env, and put the settings in config" }}
{{- end }}
{{- range list "cluster.name" "admin.tls_cert" }}
  {{- if has (print "DURACTOR_" . | replace "." "_" | upper) $variables }}
    {{- fail (printf "the chart needs to know %s; set it in config instead of env" .) }}
  {{- end }}
{{- end }}

{{- $admin := get (.Values.config | default dict) "admin" | default dict }}
{{- if not (or $admin.tls_cert $admin.allow_plaintext) }}
  {{- fail "admin tokens would cross the network unencrypted; set config.admin.tls_cert and tls_key, or config.admin.allow_plaintext if the network protects them" }}
{{- end }}

{{- range .Values.service.ports }}
  {{- if or (has .name (list "cluster" "admin")) (has (int .containerPort) (list 7400 9400)) }}
    {{- fail "service.ports cannot include the chart's own ports, cluster (7400) and admin (9400)" }}
  {{- end }}
{{- end }}

{{- /* Helm would delete all surplus nodes at once, with their replicas. */}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- $labels := .metadata.labels | default dict }}
  {{- $node := get $labels "duractor/node" | int }}
  {{- if and (eq (get $labels "duractor/cluster") $name) (gt $node $replicas) }}
    {{- fail (printf "replicas is %d, but node %d still exists; first run `duractor decommission %d`, `kubectl delete statefulset %s` and `duractor remove %d`" $replicas $node $node .metadata.name $node) }}
  {{- end }}
{{- end }}
{{- end }}
