apiVersion: v2
name: scatter
description: A sharded, linearizable key-value store that splits, merges and repairs its replica groups automatically
type: application
# Both versions must equal the workspace version in Cargo.toml.
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27.0-0"
keywords: [database, key-value, distributed, consensus]
annotations:
  artifacthub.io/category: database
  artifacthub.io/license: Apache-2.0
  artifacthub.io/prerelease: "true"
  artifacthub.io/operator: "false"
  artifacthub.io/images: |
    - name: scatter-node
      image: scatter-node:0.5.0
    - name: scatter-gateway
      image: scatter-gateway:0.5.0
    - name: scatter-admin
      image: scatter-admin:0.5.0
    - name: scatterctl
      image: scatterctl:0.5.0
