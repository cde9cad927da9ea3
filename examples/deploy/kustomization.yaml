# Needs cert-manager, the image from the Dockerfile in a registry, and one of the choices under
# [admin] in orders.toml:
#   kubectl create secret generic orders-admin --from-literal=token=$(openssl rand -hex 24)
#   kubectl apply -k examples/deploy
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [kubernetes/orders.yaml, kubernetes/certificates.yaml]
images:
  - { name: orders, newName: registry.example.com/orders, newTag: 0.1.0 }
configMapGenerator:
  - name: orders
    files: [orders.toml]
    # The nodes reload the file, so a change must not restart them.
    options: { disableNameSuffixHash: true }
