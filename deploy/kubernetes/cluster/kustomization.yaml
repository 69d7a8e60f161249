# Three coordinators and three brokers: kubectl apply -k deploy/kubernetes/cluster
# Use this as a base for your own kustomization; see docs/user/kubernetes.md for an example.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - coordinators.yaml
  - brokers.yaml
images:
  - name: corelog
    newTag: latest
