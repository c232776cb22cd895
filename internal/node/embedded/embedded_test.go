package embedded

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
	"dfs/internal/streams/socket"
	"dfs/tests/testenv"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func start(t *testing.T, c Config) *Node {
	t.Helper()
	n, err := Start(t.Context(), c)
	must(t, err)
	t.Cleanup(func() { n.Stop() })
	return n
}

func connect(t *testing.T, dial session.Dialer) *client.Client {
	c := client.New(client.Config{Dial: dial})
	t.Cleanup(c.Close)
	return c
}

func joinToken(ctx context.Context, dir string) (string, error) {
	reply, err := control.CreateToken.Call(ctx, dir, control.TokenRequest{Lifetime: time.Hour})
	return reply.Token, err
}

var create = streams.Op{Code: streams.Create, Stream: streams.ID{Name: "kept"}}

func TestCluster(t *testing.T) {
	ctx, procs, limit := t.Context(), runtime.GOMAXPROCS(0), debug.SetMemoryLimit(-1)
	var configs []Config
	var nodes []*Node
	for i := range 3 {
		c := Config{Dir: t.TempDir(), Listen: testenv.FreeAddress(t), Create: i == 0}
		if i > 0 {
			var err error
			c.Token, err = joinToken(ctx, nodes[i-1].Dir)
			must(t, err)
		}
		nodes = append(nodes, start(t, c))
		c.Create = false
		configs = append(configs, c)
	}
	attached := connect(t, socket.Dialer(nodes[0].Dir))
	must(t, attached.Complete(ctx, &create))
	if runtime.GOMAXPROCS(0) != procs || debug.SetMemoryLimit(-1) != limit {
		t.Error("the nodes have changed GOMAXPROCS or the memory limit")
	}

	for _, n := range nodes {
		must(t, n.Stop())
	}
	for i, c := range configs {
		if nodes[i] = start(t, c); int(nodes[i].ID) != i+1 {
			t.Errorf("node %d has restarted with the ID %d", i+1, nodes[i].ID)
		}
	}
	for _, c := range []*client.Client{attached, connect(t, nodes[2].Dial)} {
		_, err := c.State(ctx, create.Stream)
		must(t, err)
	}
	if status, err := control.GetStatus(ctx, nodes[2].Dir); err != nil || status.Links != control.LinksTLS {
		t.Errorf("status = %+v, %v", status, err)
	}

	for moving := true; moving; {
		var err error
		moving, err = control.Leave.Call(ctx, nodes[2].Dir, control.LeaveRequest{})
		must(t, err)
	}
	<-nodes[2].Done()
	if _, err := connect(t, nodes[2].Dial).Session(ctx); !errors.Is(err, ErrStopped) {
		t.Errorf("a session with a node that has left: got error %v", err)
	}
	if _, err := Start(ctx, configs[2]); err == nil || !strings.Contains(err.Error(), "left cluster") {
		t.Errorf("starting a node that has left: got error %v", err)
	}
}

func TestAnyPort(t *testing.T) {
	c := Config{Dir: t.TempDir(), Listen: "127.0.0.1:0", Create: true}
	first := start(t, c)
	token, err := joinToken(t.Context(), first.Dir)
	must(t, err)
	start(t, Config{Dir: t.TempDir(), Listen: c.Listen, Token: token})
	before, _, err := (&Config{Dir: c.Dir}).load()
	must(t, err)
	if after, _, err := c.load(); err != nil || after.Listen != before.Listen || after.Listen == c.Listen {
		t.Errorf("the node has listened on %s, and would restart on %s, %v", before.Listen, after.Listen, err)
	}
}

func TestBadConfig(t *testing.T) {
	alone := start(t, Config{Dir: t.TempDir()})
	member := start(t, Config{Dir: t.TempDir(), Listen: testenv.FreeAddress(t), Create: true})
	other := Config{Dir: t.TempDir(), Listen: testenv.FreeAddress(t), Create: true}
	token, err := joinToken(t.Context(), start(t, other).Dir)
	must(t, err)
	fresh, full, free := filepath.Join(t.TempDir(), "new"), t.TempDir(), testenv.FreeAddress(t)
	must(t, os.WriteFile(filepath.Join(full, "notes"), nil, 0o600))
	for want, c := range map[string]Config{
		"Config.Dir is empty":       {},
		"in use by a running node":  {Dir: alone.Dir},
		"is not empty":              {Dir: full},
		"created without":           {Dir: alone.Dir, Listen: free},
		"another cluster":           {Dir: member.Dir, Token: token},
		"Config.Cluster is":         {Dir: member.Dir, Cluster: "photos"},
		"needs Config.Listen":       {Dir: fresh, Token: token},
		"token":                     {Dir: fresh, Listen: free, Token: "junk"},
		"set Config.Advertise":      {Dir: fresh, Listen: "0.0.0.0:7940", Create: true},
		"is in use on":              {Dir: fresh, Listen: other.Listen, Create: true},
		"replicas: 99":              {Dir: fresh, Replicas: 99},
		`fabric: "pigeons" is none`: {Dir: fresh, Listen: free, Fabric: "pigeons", Create: true},
		"there is no node in":       {Dir: fresh, Listen: free},
		"only for the first start":  other,
		"excludes Config.Token":     {Dir: fresh, Listen: free, Token: token, Create: true},
	} {
		if _, err := Start(t.Context(), c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got error %v, want %q", c, err, want)
		}
	}
	if _, err := os.Stat(fresh); err == nil {
		t.Error("a rejected Config has created its directory")
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Start(ctx, Config{Dir: fresh}); errs.KindOf(err) != errs.Interrupted {
		t.Errorf("got error %v after cancellation", err)
	}
	must(t, connect(t, start(t, Config{Dir: fresh}).Dial).Complete(t.Context(), &create))
}
