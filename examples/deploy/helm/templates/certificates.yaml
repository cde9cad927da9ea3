{{- $name := include "duractor.name" . }}
{{- if not .Values.tls.existingSecrets }}
{{- if not .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: { name: {{ $name }}-self-signed }
spec: { selfSigned: {} }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: {{ $name }}-ca }
spec:
  isCA: true
  commonName: {{ $name }} CA
  secretName: {{ $name }}-ca
  duration: 87600h
  # With a new key, nodes that renew first would not be trusted by the others.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: { name: {{ $name }}-ca }
spec:
  ca: { secretName: {{ $name }}-ca }
{{- end }}
{{- range $node := untilStep 1 (add1 .Values.replicas | int) 1 }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: {{ $name }}-node-{{ $node }} }
spec:
  secretName: {{ include "duractor.tlsSecret" (list $ $node) }}
  uris: ["duractor://{{ include "duractor.clusterName" $ }}/node/{{ $node }}"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: {{ $.Values.tls.issuerRef | default (dict "name" (print $name "-ca")) | toJson }}
{{- end }}
{{- end }}
