apiVersion: v2
name: cloister
description: Sandboxes for untrusted code, compatible with the E2B SDKs
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.28.0-0"
home: https://github.com/cloister-dev/cloister
keywords: [sandbox, gvisor, e2b]
