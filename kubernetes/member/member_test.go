package member

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/datadir"
	"dfs/internal/rpc"
	"dfs/kubernetes/kubeapi"
	"dfs/tests/testenv"
)

func init() { period = 20 * time.Millisecond }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// api stands in for the API server, with one Secret.
type api struct {
	sync.Mutex
	data    map[string][]byte
	version int
	races   int // so many of the next patches find that another writer was faster
}

func (a *api) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.Lock()
	defer a.Unlock()
	var o secret
	if r.Method == http.MethodPatch {
		err := json.NewDecoder(r.Body).Decode(&o)
		conditional := o.Metadata.ResourceVersion != ""
		if conditional && a.races > 0 {
			a.races--
			a.version++
		}
		if err != nil || conditional && o.Metadata.ResourceVersion != strconv.Itoa(a.version) {
			http.Error(w, `{"message": "the object has been modified"}`, http.StatusConflict)
			return
		}
		maps.Copy(a.data, o.Data)
		a.version++
	}
	o.Data, o.Metadata.ResourceVersion = a.data, strconv.Itoa(a.version)
	json.NewEncoder(w).Encode(o)
}

func (a *api) get(key string) string {
	a.Lock()
	defer a.Unlock()
	return string(a.data[key])
}

func (a *api) set(key, value string) {
	a.Lock()
	defer a.Unlock()
	a.data[key] = []byte(value)
	a.version++
}

// A set is a StatefulSet in this process.
type set struct {
	t      *testing.T
	api    *api
	config string
	pods   []Pod
	stops  []func() error

	mu  sync.Mutex
	log strings.Builder
}

func (s *set) Write(text []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(text)
}

// newSet returns n pods that do not run yet. The first three are listed.
func newSet(t *testing.T, n int) *set {
	s := &set{t: t, api: &api{data: map[string][]byte{}}, config: t.TempDir(), stops: make([]func() error, n)}
	server := httptest.NewServer(s.api)
	t.Cleanup(server.Close)
	for range n {
		address := testenv.FreeAddress(t)
		s.pods = append(s.pods, Pod{
			Data: t.TempDir(), Listen: address, Address: address, Config: s.config, Secret: "sixteen or more bytes",
			API: &kubeapi.Client{Server: server.URL, TokenFile: os.DevNull, HTTP: server.Client()}, Published: "token",
			Settings: "shards = 4\nreplicas = 3\n",
			Logger:   func(slog.Level) *slog.Logger { return slog.New(slog.NewTextHandler(s, nil)) },
		})
	}
	s.configure("addresses", s.addresses(3))
	s.configure("hold", "")
	return s
}

func (s *set) addresses(n int) (all string) {
	for _, p := range s.pods[:n] {
		all += p.Address + " "
	}
	return all
}

func (s *set) configure(key, text string) {
	must(s.t, smallfile.Replace(filepath.Join(s.config, key), []byte(text)))
}

func (s *set) start(pods ...int) {
	for _, i := range pods {
		ctx, cancel := context.WithCancel(context.Background())
		ended := make(chan error, 1)
		go func() { ended <- s.pods[i].Run(ctx) }()
		stop := sync.OnceValue(func() error { cancel(); return <-ended })
		s.stops[i] = stop
		s.t.Cleanup(func() { stop() })
	}
}

// wipe stops pods and empties their volumes.
func (s *set) wipe(pods ...int) {
	for _, i := range pods {
		must(s.t, s.stops[i]())
		must(s.t, os.RemoveAll(s.pods[i].Data))
	}
}

func (s *set) await(what string, done func() bool) {
	s.t.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(period) {
		if time.Now().After(deadline) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.t.Fatalf("timed out waiting until %s:\n%s", what, s.log.String())
		}
	}
}

// awaitLog waits for a line that is logged from now on, during or after do.
func (s *set) awaitLog(text string, do func()) {
	s.t.Helper()
	s.mu.Lock()
	s.log.Reset()
	s.mu.Unlock()
	do()
	s.await("a pod logs "+text, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return strings.Contains(s.log.String(), text)
	})
}

func (s *set) awaitReady(pods ...int) {
	s.t.Helper()
	for _, i := range pods {
		s.await("pod "+strconv.Itoa(i)+" is ready", func() bool { return Ready(s.t.Context(), s.pods[i].Data) == nil })
	}
}

func (s *set) identity(i int) datadir.Identity {
	id, err := datadir.ReadIdentity(s.pods[i].Data)
	must(s.t, err)
	return id
}

func TestGrowAndShrink(t *testing.T) {
	t.Parallel()
	s, ctx := newSet(t, 4), t.Context()
	s.start(0, 1, 2)
	s.awaitReady(0, 1, 2)
	if err := s.pods[3].Run(ctx); !strings.Contains(hint.Of(err), "nodes.count") {
		t.Fatalf("a pod that is not listed: got error %v", err)
	}

	s.configure("addresses", s.addresses(4))
	s.start(3)
	s.awaitReady(3)
	isMember := func() bool { return strings.Contains(s.api.get(membersKey), s.pods[3].Address) }
	s.await("the new node is published", isMember)

	s.awaitLog("delete this pod and its claim", func() {
		for moving := true; moving; {
			var err error
			moving, err = control.Leave.Call(ctx, s.pods[3].Data, control.LeaveRequest{})
			must(t, err)
		}
	})
	s.await("its leaving is published", func() bool { return !isMember() })
	must(t, s.stops[3]())
}

// A pod started with a longer list than the cluster now has. It must go on publishing.
func TestPublishAfterShrinking(t *testing.T) {
	t.Parallel()
	s := newSet(t, 7)
	s.start(0, 1, 2)
	s.await("the cluster has formed", func() bool { return s.api.get(tokenKey) != "" })
	s.configure("addresses", s.addresses(7))
	for i := range 3 {
		must(t, s.stops[i]())
	}
	s.api.set(membersKey, s.addresses(7))
	s.start(0, 1, 2)
	s.await("the members are published", func() bool { return len(strings.Fields(s.api.get(membersKey))) == 3 })
}

func TestLostVolumes(t *testing.T) {
	t.Parallel()
	s := newSet(t, 3)
	s.start(0, 1, 2)
	s.await("the cluster has formed", func() bool { return s.api.get(tokenKey) != "" })
	s.awaitReady(0, 1, 2)
	for i := range s.pods {
		if before := s.identity(i); before.Node == 1 { // the founder
			s.wipe(i)
			s.start(i)
			s.awaitReady(i)
			if after := s.identity(i); after.Authority != before.Authority || after.Node != 1 {
				t.Fatalf("it was %+v, and is %+v", before, after)
			}
		}
	}

	s.wipe(0, 1)
	must(t, Alive(t.Context(), s.pods[0].Data))
	s.awaitLog("there is no quorum", func() { s.start(0, 1) })
	for _, p := range s.pods {
		if Ready(t.Context(), p.Data) == nil {
			t.Error("a pod is ready without a quorum")
		}
		must(t, Alive(t.Context(), p.Data))
	}
	if datadir.IsDataDir(s.pods[0].Data) || datadir.IsDataDir(s.pods[1].Data) {
		t.Fatal("two empty pods have founded a second cluster")
	}

	s.wipe(2)
	s.awaitLog("there has been a cluster", func() { s.start(2) })
	if slices.ContainsFunc(s.pods, func(p Pod) bool { return datadir.IsDataDir(p.Data) }) {
		t.Fatal("the pods have founded a second cluster unasked")
	}
	s.api.set(membersKey, "")
	s.awaitReady(0, 1, 2)
}

func TestFollowsTheConfigMap(t *testing.T) {
	t.Parallel()
	s := newSet(t, 4)
	s.configure("addresses", s.addresses(4))
	s.awaitLog(s.pods[3].Address, func() { s.start(0, 1, 2) })
	s.configure("addresses", s.addresses(3))
	s.awaitReady(0, 1, 2)

	s.awaitLog("nodes.hold", func() { s.configure("hold", s.pods[1].Address) })
	if _, err := control.GetStatus(t.Context(), s.pods[1].Data); !errors.Is(err, control.ErrNotRunning) {
		t.Fatalf("the status of a pod that is held: got error %v", err)
	}
	s.configure("hold", "")
	s.awaitReady(1)
}

func TestToken(t *testing.T) {
	t.Parallel()
	s, ctx := newSet(t, 3), t.Context()
	s.api.races = 2
	s.start(0, 1, 2)
	s.awaitReady(0, 1, 2)
	var token string
	renewed := func() {
		t.Helper()
		old := token
		s.await("there is a new token", func() bool { token = s.api.get(tokenKey); return token != old })
		s.await("no other token is usable", func() bool {
			tokens, _ := control.ListTokens.Call(ctx, s.pods[0].Data, rpc.None{})
			usable := 0
			for _, token := range tokens {
				if token.State == control.TokenValid {
					usable++
				}
			}
			return usable == 1
		})
	}
	renewed()
	if valid, err := s.pods[0].isValid(ctx, token); !valid {
		t.Fatalf("the published token would be replaced again: %v", err)
	}
	issued := func() int {
		tokens, err := control.ListTokens.Call(ctx, s.pods[0].Data, rpc.None{})
		must(t, err)
		return len(slices.DeleteFunc(tokens, func(token control.Token) bool { return !token.Issuer }))
	}
	before := issued()
	s.api.Lock()
	s.api.races = 3
	s.api.Unlock()
	_, err := control.RevokeToken.Call(ctx, s.pods[0].Data, token)
	must(t, err)
	renewed()
	if n := issued() - before; n != 1 {
		t.Errorf("four attempts to write the Secret have made %d tokens", n)
	}
	_, err = control.RotateKeys.Call(ctx, s.pods[0].Data, nil)
	must(t, err)
	renewed()
}
