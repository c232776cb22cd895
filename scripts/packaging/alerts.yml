# Prometheus alerting rules for dfs.
groups:
  - name: dfs
    rules:
      - alert: DfsNotServing
        expr: dfs_serving == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: not serving; there is no quorum, the namespace is down, or the node is starting"
      - alert: DfsNodeMissing
        expr: dfs_members < dfs_nodes
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is missing a peer; the next loss may stop the cluster"
      - alert: DfsReplicaMissing
        expr: dfs_group_members{group!="0"} < dfs_group_replicas
        for: 5m
        annotations:
          summary: "group {{ $labels.group }} has fewer current replicas than it should; see dfs status"
      - alert: DfsDiskFull
        expr: dfs_disk_free_bytes < 10e9
        annotations:
          summary: "{{ $labels.instance }}: disk nearly full; one full disk stops writes on all nodes"
      - alert: DfsStuck
        expr: time() - dfs_readable_timestamp_seconds > 10
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: delivery has stalled"
      - alert: DfsClockWrong
        expr: dfs_clock_jump_seconds != 0 or dfs_clock_lead_seconds > 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: the clock is or was wrong; see dfs clock"
      - alert: DfsViewsChange
        expr: changes(dfs_group_view[1h]) > 10
        annotations:
          summary: "{{ $labels.instance }}: the members of group {{ $labels.group }} keep changing; check the network and the log"
      - alert: DfsRingFull
        expr: dfs_ring_used_ratio > 0.9
        for: 5m
        annotations:
          summary: "{{ $labels.instance }}: writers wait for the slowest node"
      - alert: DfsReplicaDiffered
        expr: dfs_replica_differs == 1 or time() - dfs_replica_differed_timestamp_seconds < 86400
        annotations:
          summary: "the state of node {{ $labels.peer }} differed from that of group {{ $labels.group }}; test its memory and its disk"
      - alert: DfsNodeSlow
        expr: dfs_peer_slow == 1
        for: 1m
        annotations:
          summary: "the {{ $labels.cause }} of node {{ $labels.peer }} is far slower than those of its peers"
