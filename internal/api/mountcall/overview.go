package mountcall

import (
	"dfs/internal/api/control"
	"dfs/internal/rpc"
)

// Overview describes the cluster as the mount's node, or a client's home, sees it. Any user may
// call it, and it needs no quorum.
var Overview = Call[rpc.None, *control.Overview]{Method: "overview", Repeatable: true}
