{{- $name := include "duractor.name" . -}}
# The nodes' own names, through which they find each other.
apiVersion: v1
kind: Service
metadata: { name: {{ $name }}-nodes }
spec:
  clusterIP: None
  # Nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{ include "duractor.selector" . }}
  ports:
    - { name: cluster, port: 7400 }
    - { name: admin, port: 9400 }
{{- with .Values.service.ports }}
---
apiVersion: v1
kind: Service
metadata: { name: {{ quote $name }} }
spec:
  type: {{ $.Values.service.type }}
  selector: {{ include "duractor.selector" $ }}
  ports:
    {{- range . }}
    - { name: {{ quote .name }}, port: {{ .port }}, targetPort: {{ quote .name }} }
    {{- end }}
{{- end }}
