# Values that protect the majorities of a production cluster. values.yaml describes them.
node:
  minHosts: 3
  okToStop:
    enabled: true
