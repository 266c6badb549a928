# Makes the names in setup.yaml follow namePrefix and nameSuffix.
nameReference:
  - kind: StatefulSet
    fieldSpecs:
      - { kind: Role, path: rules/resourceNames }
      - { kind: Pod, path: spec/containers/args }
  - kind: ConfigMap
    version: v1
    fieldSpecs:
      - { kind: Pod, path: spec/containers/args }
