# A cluster with the name db. It needs the Secret db: see Kubernetes in the manual.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - rbac.yaml
  - services.yaml
  - statefulset.yaml
images:
  - {name: matriarch, newName: localhost/matriarch, newTag: 0.1.0}
# With the name of the StatefulSet, kustomize 5.7 would add the hash of this map to that name in the Role too.
configMapGenerator:
  - name: db-config
    files: [MATRIARCH_CONFIGURATION=matriarch.yml]
