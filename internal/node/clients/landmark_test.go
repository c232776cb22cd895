package clients

import (
	"context"
	"log/slog"
	"strings"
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

// A stranger cannot make a node report a rollback, and waits for other strangers. A client does not wait for them.
func TestLandmarkOfStranger(t *testing.T) {
	s := newCluster(t).node(1)
	var log strings.Builder
	s.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	client := clientlink.Hello{Client: ids.ClientID(1), Key: []byte("key"), Landmark: landmark.Landmark{Version: 1, Time: 1}}
	err := registry.Update(t.Context(), s.cfg.Registry, recordKey(client.Client), func(*record) (*record, error) {
		return &record{ID: client.Client, Key: keyHash(client.Key)}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	stranger := client
	stranger.Key = []byte("another")
	check := func(ctx context.Context, h clientlink.Hello, want errs.Kind, warns bool) {
		t.Helper()
		if err := s.checkLandmark(ctx, &conn{hello: &h}); errs.KindOf(err) != want || (log.Len() > 0) != warns {
			t.Errorf("got %v, want %v; the log has %q", err, want, log.String())
		}
	}
	check(t.Context(), stranger, errs.RolledBack, false)
	s.strangers <- struct{}{}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	check(ended, stranger, errs.Unavailable, false)
	check(t.Context(), client, errs.RolledBack, true)
}
