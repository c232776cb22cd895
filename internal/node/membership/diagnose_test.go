package membership

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"dfs/internal/node/datadir"
)

// A disconnected node reports why its peers reject it, or else that they cannot reach it.
func TestDiagnoseLinks(t *testing.T) {
	d := newJoinServer(t, "photos")
	made, err := Join(t.Context(), d.token(t, 0), joiner(t))
	if err != nil {
		t.Fatal(err)
	}
	d.promoteAll(t)
	d.stop(2)
	c := made.Config
	creds, err := datadir.LoadCredentials(c.Data, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	r, err := datadir.LoadRoster(c.Data, c.ID, made.Nodes)
	if err != nil {
		t.Fatal(err)
	}
	m := &Manager{cfg: c, creds: creds, roster: r, links: newLinks(r.Others), log: slog.New(slog.DiscardHandler)}
	m.diagnoseLinks(t.Context())
	if !strings.Contains(m.links.problems(), "peers cannot connect to this node at "+c.Listen) {
		t.Errorf("without incoming connections: %q", m.links.problems())
	}
	const clock = "node 1 rejects this node: its clock is ahead"
	m.links.recordHello(1)
	m.links.recordRefusal(1, clock)
	m.diagnoseLinks(t.Context())
	if m.links.problems() != clock {
		t.Errorf("after a rejected handshake: %q", m.links.problems())
	}
}
