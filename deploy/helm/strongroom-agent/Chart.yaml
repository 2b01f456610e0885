apiVersion: v2
name: strongroom-agent
description: The strongroom agent, which encrypts and backs up the configuration and secrets of a Kubernetes cluster
type: application
# Both versions equal the version in Cargo.toml.
version: 0.5.0
appVersion: "0.5.0"
keywords: [backup, disaster-recovery, kubernetes]
annotations:
  artifacthub.io/license: Apache-2.0
