package clients

import (
	"testing"

	"dfs/internal/api/clientlink"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/landmark"
	"dfs/shards/registry"
)

// history is a root group that has no operation.
type history struct{ born hlc.Timestamp }

func (h *history) Born() hlc.Timestamp            { return h.born }
func (h *history) Landmark() landmark.Landmark    { return landmark.Landmark{} }
func (h *history) Lacks(l landmark.Landmark) bool { return !l.IsZero() }

// CN8: a missing landmark means a rollback, unless the operator has given it up or it is from another cluster.
func TestMissingLandmark(t *testing.T) {
	s := newCluster(t).node(1)
	s.cfg.Root = &history{born: -10}
	if err := registry.NoteGivenUp(t.Context(), s.cfg.Registry); err != nil {
		t.Fatal(err)
	}
	givenUp := s.cfg.Registry.GivenUp()
	for _, c := range []struct {
		hello clientlink.Hello
		seen  hlc.Timestamp
		want  errs.Kind
	}{
		{clientlink.Hello{Action: clientlink.Link}, givenUp + 1, errs.RolledBack},
		{clientlink.Hello{Action: clientlink.Mount}, givenUp + 1, errs.RolledBack},
		{clientlink.Hello{Action: clientlink.Call}, givenUp + 1, errs.RolledBack},
		{clientlink.Hello{Action: clientlink.Link}, givenUp - 1, errs.Fenced},
		{clientlink.Hello{Action: clientlink.Mount, Keep: 1}, givenUp - 1, errs.Fenced},
		{clientlink.Hello{Action: clientlink.Mount}, givenUp - 1, errs.OK},
		{clientlink.Hello{Action: clientlink.Call}, givenUp - 1, errs.OK},
		{clientlink.Hello{Action: clientlink.Link}, -11, errs.OK},
	} {
		c.hello.Landmark = landmark.Landmark{Version: 1, Time: c.seen}
		if err := s.checkLandmark(t.Context(), &conn{hello: &c.hello}); errs.KindOf(err) != c.want {
			t.Errorf("CN8: %+v: %v, want %v", c.hello, err, c.want)
		}
	}
}
