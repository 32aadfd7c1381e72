# A scrape configuration for Prometheus in Kubernetes. It finds the pods of the manifests, and gives them the job name that
# alerts.yml expects. Add it to scrape_config_files. Prometheus needs the permission to list and watch pods.
scrape_configs:
  - job_name: inkfast
    kubernetes_sd_configs:
      - role: pod
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app, __meta_kubernetes_pod_container_port_name]
        regex: inkfast-.*;http
        action: keep
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
