{{- $name := include "duractor.name" . }}
{{- $nodes := untilStep 1 (add1 .Values.replicas | int) 1 }}
{{- $sets := list }}
{{- $pods := list }}
{{- range $nodes }}
  {{- $sets = append $sets (printf "%s-node-%d" $name .) }}
  {{- $pods = append $pods (printf "%s-node-%d-0" $name .) }}
{{- end }}
{{- $timeout := printf "--timeout=%ds" (int .Values.rollout.timeoutSeconds) }}
{{- $exist := list "wait" "--for=create" $timeout "pods" }}
{{- $ready := list "wait" "--for=condition=Ready" $timeout "pods" }}

{{- /* `--for=create` fails at once if several pods are missing. */}}
{{- $havePods := list "wait" "--for=jsonpath={.status.replicas}=1" $timeout "statefulsets" }}
{{- $steps := list (dict "name" "all-exist" "args" (concat $havePods $sets)) }}
{{- range $node := reverse $nodes }}
  {{- /* The previous node comes first, so that the rest are checked just before the restart. */}}
  {{- with concat (slice $pods $node) (slice $pods 0 (sub $node 1)) }}
    {{- $steps = append $steps (dict "name" (print "all-ready-but-" $node) "args" (concat $ready .)) }}
  {{- end }}
  {{- $outdated := printf "--selector=duractor/cluster=%s,duractor/node=%d,duractor/revision!=%s" $name $node (include "duractor.revision" (list $ $node)) }}
  {{- $steps = append $steps (dict "name" (print "stop-" $node) "args" (list "delete" "pods" $timeout $outdated)) }}
  {{- $steps = append $steps (dict "name" (print "start-" $node) "args" (append $exist (index $pods (sub $node 1)))) }}
{{- end }}
{{- $steps = append $steps (dict "name" "all-ready" "args" (concat $ready $pods)) -}}
# Replaces each outdated pod while all the others are ready, beginning with the last node.
{{ include "duractor.job" (dict "root" . "name" "rollout" "hooks" "post-upgrade,post-rollback" "steps" $steps) }}
---
{{- $surplus := printf "--selector=duractor/cluster=%s,duractor/node notin (%s)" $name (join "," $nodes) }}
{{- $step := dict "name" "check" "args" (list "wait" "--for=delete" "--timeout=0" "pods" $surplus) }}
# Fails a rollback that would delete running nodes. A rollback skips the checks in _validate.tpl.
# Helm then rejects upgrades until you roll back to the revision that is deployed. Helm 3 can need
# two attempts at that.
{{ include "duractor.job" (dict "root" . "name" "no-surplus-nodes" "hooks" "pre-rollback" "steps" (list $step)) }}
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: {{ $name }}-rollout }
---
# The right to create or change a pod or a StatefulSet would give access to every Secret.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: {{ $name }}-rollout }
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get, list, watch] }
  - { apiGroups: [""], resources: [pods], verbs: [get, list, watch] }
  - { apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ toJson $pods }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: {{ $name }}-rollout }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-rollout }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-rollout, namespace: {{ quote .Release.Namespace }} }
