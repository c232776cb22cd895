# Rules for Prometheus: what somebody should look at.
groups:
  - name: dfs
    rules:
      - alert: DfsNotServing
        expr: dfs_serving == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: calls wait, for no majority is there or the node is starting"
      - alert: DfsNodeMissing
        expr: dfs_members < dfs_nodes
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} misses a node; the next loss may stop the cluster"
      - alert: DfsDiskFull
        expr: dfs_disk_free_bytes < 10e9
        annotations:
          summary: "{{ $labels.instance }}: soon nobody can write, for a full disk on one node refuses new data on all"
      - alert: DfsStuck
        expr: time() - dfs_readable_timestamp_seconds > 10
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: the order of changes does not advance"
      - alert: DfsViewsChange
        expr: changes(dfs_view[1h]) > 10
        annotations:
          summary: "{{ $labels.instance }}: nodes come and go; look at the network and at the log of the node"
      - alert: DfsRingFull
        expr: dfs_ring_used_ratio > 0.9
        for: 5m
        annotations:
          summary: "{{ $labels.instance }}: writers wait for the slowest node"
