package clients

import (
	"context"
	"sync"
	"testing"

	"dfs/internal/api/clientlink"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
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

// returningClient returns the Hello of a mounted client that has seen a landmark, and the same with another key.
func returningClient() (client, stranger clientlink.Hello) {
	client = clientlink.Hello{
		Action: clientlink.Link, Cluster: "test", Client: ids.ClientID(1), Key: key(1),
		Landmark: landmark.Landmark{Version: 1, Time: 1},
	}
	stranger = client
	stranger.Key = key(2)
	return client, stranger
}

// A client can make a node report a rollback for a while, and a stranger cannot.
func TestRollbackWitness(t *testing.T) {
	c := newCluster(t)
	_, s := c.mounted()
	client, stranger := returningClient()
	expect := func(want ids.NodeID) {
		t.Helper()
		if got, ok := s.RollbackWitness(); got != want || ok != (want != 0) {
			t.Errorf("the witness is %d, %t; want %d", got, ok, want)
		}
	}
	c.want(errs.RolledBack, s, stranger)
	expect(0)
	c.want(errs.RolledBack, s, client)
	expect(client.Client)
	c.now = c.now.Add(rollbackReportLifetime)
	expect(0)
}

// Strangers wait for each other. However many there are, a client is answered.
func TestStrangersLeaveRoom(t *testing.T) {
	_, s := newCluster(t).mounted()
	client, stranger := returningClient()
	s.turn <- struct{}{} // a scan of the log that does not end
	var waiting sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	defer waiting.Wait()
	defer cancel()
	refusals := make(chan error, maxGreetings)
	for range maxGreetings {
		waiting.Go(func() {
			_, err := s.admit(ctx, &conn{hello: &stranger})
			refusals <- err
		})
	}
	for range maxGreetings - maxStrangers {
		if err := <-refusals; errs.KindOf(err) != errs.Unavailable {
			t.Errorf("a stranger got %v", err)
		}
	}
	// Had the strangers all waited until their time was up, none would hold a place now.
	if len(s.strangers) != maxStrangers {
		t.Errorf("%d strangers are waiting, want %d", len(s.strangers), maxStrangers)
	}
	if _, err := s.admit(ctx, &conn{hello: &client}); errs.KindOf(err) != errs.RolledBack {
		t.Errorf("the client got %v", err)
	}
}
