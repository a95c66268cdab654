apiVersion: v2
name: meridian
description: A multi-region CDN with edges, control replicas, front doors and a web console
type: application
version: 0.9.0
kubeVersion: ">=1.31.0-0"
