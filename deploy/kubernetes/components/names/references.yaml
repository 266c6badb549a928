nameReference:
  - kind: Service
    version: v1
    fieldSpecs:
      - { kind: StatefulSet, path: spec/template/metadata/annotations/vaylix-service }
      - { kind: StatefulSet, path: spec/template/metadata/annotations/vaylix-nodes-service }
