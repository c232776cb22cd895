// The comparisons with other systems are a module of their own, so that dfs does not depend on
// their clients.
module dfs/tests/peers

go 1.26.0

require (
	dfs v0.0.0
	github.com/go-zookeeper/zk v1.0.4
	github.com/spf13/pflag v1.1.0
)

replace dfs => ../..
