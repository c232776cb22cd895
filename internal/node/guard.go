package node

import (
	"dfs/internal/clientlink"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/shards/router"
)

// guard returns the authorization of a client's requests.
func (b *clientBackend) guard(_ ids.NodeID, _ uint32, grant clientlink.Grant) router.Guard {
	if grant != (clientlink.Grant{}) {
		return fixedGuard{errs.AccessDenied}
	}
	return fixedGuard{}
}

// fixedGuard gives the same answer to every request.
type fixedGuard struct{ err error }

func (g fixedGuard) Submit(ids.Subgroup, []byte, int) error          { return g.err }
func (g fixedGuard) Read(router.Read) error                          { return g.err }
func (g fixedGuard) Query(ids.Subgroup, hlc.Timestamp, []byte) error { return g.err }
func (g fixedGuard) Call(string, []byte) error                       { return errs.AccessDenied }
func (g fixedGuard) Change(ids.Subgroup, []byte) bool                { return g.err == nil }

func (g fixedGuard) Row(_ ids.Subgroup, _ hlc.Timestamp, _, value []byte) ([]byte, bool) {
	return value, g.err == nil
}
