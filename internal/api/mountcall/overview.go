package mountcall

import "dfs/internal/api/control"

// Overview describes the cluster as the mount's node, or a client's home, sees it. Any user may
// call it, and it needs no quorum.
var Overview = Call[struct{}, control.Overview]{Name: "overview", Repeatable: true}
