apiVersion: v2
name: strongroom
description: The strongroom coordinators, which store the encrypted backups of a fleet of Kubernetes clusters
type: application
# Both versions equal the version in Cargo.toml.
version: 0.5.0
appVersion: "0.5.0"
keywords: [backup, disaster-recovery, kubernetes]
annotations:
  artifacthub.io/license: Apache-2.0
