# A CA for this cluster alone, and a certificate for each node. cert-manager renews the node
# certificates, and the nodes reload them. To add a node, add its certificate here and its volume to
# the StatefulSet, and raise `replicas`. Before you lower `replicas`, decommission the last node;
# afterwards, remove it and delete its volume claim.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: { name: orders-self-signed }
spec: { selfSigned: {} }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: orders-ca }
spec:
  isCA: true
  commonName: orders CA
  secretName: orders-ca
  duration: 87600h
  # With a new key, nodes that renew first would not be trusted by the others.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { name: orders-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: { name: orders-ca }
spec:
  ca: { secretName: orders-ca }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: orders-0 }
spec:
  secretName: orders-0-tls
  uris: ["duractor://orders/node/1"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: { name: orders-ca }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: orders-1 }
spec:
  secretName: orders-1-tls
  uris: ["duractor://orders/node/2"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: { name: orders-ca }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: { name: orders-2 }
spec:
  secretName: orders-2-tls
  uris: ["duractor://orders/node/3"]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: { name: orders-ca }
