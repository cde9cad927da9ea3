{{/* The pod of one node. Takes a list of the chart's context and the node's number. */}}
{{- define "duractor.podSpec" -}}
{{- $root := first . }}
{{- $values := $root.Values }}
{{- $name := include "duractor.name" $root }}
{{- $scheme := empty (dig "admin" "tls_cert" "" ($values.config | default dict)) | ternary "HTTP" "HTTPS" -}}
serviceAccountName: {{ $name }}-node
automountServiceAccountToken: false
enableServiceLinks: false
terminationGracePeriodSeconds: {{ int $values.terminationGracePeriodSeconds }}
securityContext: {{ toJson $values.podSecurityContext }}
imagePullSecrets: {{ toJson $values.imagePullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
{{- with $values.affinity }}
affinity: {{ toJson . }}
{{- end }}
topologySpreadConstraints:
  {{- range $values.topologyKeys }}
  - maxSkew: 1
    topologyKey: {{ quote . }}
    whenUnsatisfiable: DoNotSchedule
    nodeTaintsPolicy: Honor
    labelSelector:
      matchLabels: {{ include "duractor.selector" $root }}
  {{- end }}
containers:
  - name: node
    image: {{ printf "%s:%s" $values.image.repository $values.image.tag | quote }}
    imagePullPolicy: {{ $values.image.pullPolicy }}
    command: {{ toJson $values.command }}
    args: {{ toJson $values.args }}
    env:
      - { name: DURACTOR_CONFIG, value: /etc/duractor/config/duractor.toml }
      - { name: DURACTOR_NODE_NUMBER, value: {{ last . | quote }} }
      - { name: DURACTOR_NET_ADVERTISE, value: {{ include "duractor.address" . | quote }} }
      - name: DURACTOR_ADMIN_TOKEN
        valueFrom:
          secretKeyRef: { name: {{ $values.adminTokenSecret | default (print $name "-admin") | quote }}, key: token }
      {{- range $values.env }}
      - {{ toJson . }}
      {{- end }}
    ports:
      - { name: cluster, containerPort: 7400 }
      {{- range $values.service.ports }}
      - { name: {{ quote .name }}, containerPort: {{ .containerPort }} }
      {{- end }}
      - { name: admin, containerPort: 9400 }
    # /livez answers while the node is starting, so no startup probe is needed.
    livenessProbe:
      httpGet: { path: /livez, port: admin, scheme: {{ $scheme }} }
      timeoutSeconds: 5
      failureThreshold: 6
    readinessProbe:
      httpGet: { path: /readyz, port: admin, scheme: {{ $scheme }} }
      periodSeconds: 2
      timeoutSeconds: 2
    resources: {{ toJson $values.resources }}
    securityContext: {{ toJson $values.securityContext }}
    # None of these uses `subPath`, with which Kubernetes would not update the files.
    volumeMounts:
      - { name: data, mountPath: /var/lib/duractor }
      - { name: config, mountPath: /etc/duractor/config, readOnly: true }
      - { name: tls, mountPath: /etc/duractor/tls, readOnly: true }
      {{- range $values.volumeMounts }}
      - {{ toJson . }}
      {{- end }}
volumes:
  - { name: config, configMap: { name: {{ quote $name }} } }
  - { name: tls, secret: { secretName: {{ include "duractor.tlsSecret" . | quote }}, defaultMode: 0440 } }
  {{- range $values.volumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
