apiVersion: v2
name: duractor
description: A cluster of any Duractor application that serves the admin API
version: 0.1.0
