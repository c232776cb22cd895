package main

import (
	"github.com/spf13/cobra"
)

const benchHelp = `Benchmark this build of dfs on this machine. Each baseline is measured in the same run, because
absolute results vary from day to day.`

func newBench(e *env) *cobra.Command {
	bench := &cobra.Command{
		Use:   "bench",
		Short: "Run benchmarks",
		Long:  benchHelp,
		Example: `  dfs bench multicast                # messages between three processes
  dfs bench multicast --in-process   # the cores alone
  dfs bench replication              # with log and index
  dfs bench objects                  # replicated objects against multicast
  dfs bench fs --cluster             # through the mounts of three nodes
  dfs bench replicate                # three copies of Redis against one
  dfs bench history                  # dfs diff and dfs restore against diff and cp
  dfs bench ageing                   # an old filesystem against a young one
  dfs bench scale                    # 12 nodes against 3`,
		RunE: runGroup,
	}
	bench.AddCommand(newBenchMulticast(e), newBenchReplication(e), newBenchObjects(e), newBenchFS(e),
		newBenchScale(e), newBenchAgeing(e), newBenchHistory(e), newBenchReplicate(e),
		newBenchMember(e), newBenchLoopback(e))
	return bench
}
