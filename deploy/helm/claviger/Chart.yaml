apiVersion: v2
name: claviger
description: A replicated key store. Its nodes start sealed, and custodians open them together.
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.27.0-0"
