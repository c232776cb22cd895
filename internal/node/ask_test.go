package node

import (
	"log/slog"
	"strings"
	"testing"
	"time"
)

// A node that nobody is connected to says why: what the others have against it, or else that they cannot reach it.
func TestWhyNobodyCalls(t *testing.T) {
	d := newDoorman(t, "photos")
	made, err := Join(t.Context(), d.token(t, 0), joiner(t))
	if err != nil {
		t.Fatal(err)
	}
	d.start(t)
	d.stop(2)
	c := made.Config
	creds, err := loadCredentials(c.Data, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	r, err := newRoster(c.Data, c.ID, made.Nodes, nil)
	if err != nil {
		t.Fatal(err)
	}
	n := &instance{cfg: c, creds: creds, roster: r, links: newLinks(r.others), log: slog.New(slog.DiscardHandler)}
	if n.inquireAll(t.Context()); !strings.Contains(n.links.trouble(), "the others cannot connect to this node at "+c.Listen) {
		t.Errorf("nobody calls: %q", n.links.trouble())
	}
	const clock = "node 1 refuses this one: its clock is ahead"
	n.links.greet(1)
	n.links.refuse(1, clock)
	if n.inquireAll(t.Context()); n.links.trouble() != clock {
		t.Errorf("node 1 calls and refuses: %q", n.links.trouble())
	}
}
