package faults

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/errs"
	"dfs/internal/service"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
	"dfs/internal/streams/socket"
	"dfs/tests/testenv"

	"golang.org/x/sys/unix"
)

// TestReplicate runs services that need no faults of the nodes, side by side on one cluster.
func TestReplicate(t *testing.T) {
	c := start(t, devcluster.Options{})
	for name, test := range map[string]func(*testing.T, *cluster){
		"Determinism": testDeterminism, "Clients": testClients, "Memcached": testMemcached,
		"Divergence": testDivergence, "NoDigest": testNoDigest, "Poison": testPoison, "Sync": testSync,
		"TLS": testTLS,
	} {
		t.Run(name, func(t *testing.T) { t.Parallel(); test(t, c) })
	}
}

// nonCommuting returns a command whose effect depends on the order, the clock or random numbers.
// Keys expire within 50 ms or not during the test.
func nonCommuting(rng *rand.Rand) string {
	k, v := rng.IntN(8), rng.IntN(1000)
	return []string{
		fmt.Sprintf("SADD set%d m%d m%d", k, v, v+1),
		fmt.Sprintf("SPOP set%d", k),
		fmt.Sprintf("XADD stream%d MAXLEN 100 * f %d", k, v),
		fmt.Sprintf("SET short%d %d PX %d", v%50, v, 1+v%50),
		fmt.Sprintf("SET long%d %d EX %d", v, v, 1000+v),
		fmt.Sprintf("COPY short%d seen%d REPLACE", v%50, k),
		fmt.Sprintf("RPUSH list%d %d", k, v),
		fmt.Sprintf("LMOVE list%d list%d LEFT RIGHT", k, v%8),
	}[rng.IntN(8)]
}

// runNonCommuting sends 100,000 commands over 16 connections, in pipelines of 10.
func runNonCommuting(t *testing.T, address func(i int) string) {
	var clients sync.WaitGroup
	seeds := testenv.Rand(t)
	for i := range 16 {
		rng := rand.New(rand.NewPCG(seeds.Uint64(), 0))
		clients.Go(func() {
			c, err := dialText(address(i))
			for sent := 0; sent < 100000/16 && err == nil; sent += 10 {
				var pipeline []string
				for range 10 {
					pipeline = append(pipeline, nonCommuting(rng))
				}
				var reply string
				reply, err = c.do(strings.Join(pipeline, "\r\n"))
				for n := 1; n < 10 && err == nil && !strings.HasPrefix(reply, "-"); n++ {
					reply, err = c.reply()
				}
				if strings.HasPrefix(reply, "-") {
					err = fmt.Errorf("the server answers %s", reply)
				}
			}
			if err != nil {
				t.Errorf("client %d: %v", i, err)
				return
			}
			c.Close()
		})
	}
	clients.Wait()
	time.Sleep(100 * time.Millisecond) // the short keys expire
}

// readShortKeys removes the keys that have expired, so that the digest no longer changes.
const readShortKeys = `EVAL "for i = 0, 49 do redis.call('MGET', 'short' .. i, 'seen' .. i) end return 'OK'" 0`

// The copies end equal, also one that replays everything, where an ordered proxy does not.
func testDeterminism(t *testing.T, c *cluster) {
	s := c.replicate(t, "order", "--check-interval 200ms", redisServer, 1, 2, 3)
	runNonCommuting(t, func(i int) string { return s.address[1+i%3] })
	s.expect(1, readShortKeys, "OK")
	s.expectEqual(1, 2, 3)
	unix.Kill(s.serverPID(2), unix.SIGKILL)
	s.awaitLog(2, "restarting the server")
	s.expectEqual(1, 2, 3)
	if strings.Contains(s.log(1), "different replies") {
		t.Error("the copies have sent different replies")
	}

	proxy, servers := startOrderedProxy(t)
	runNonCommuting(t, func(int) string { return proxy })
	digests := map[string]bool{}
	for _, address := range servers {
		askText(address, readShortKeys)
		digest, err := askText(address, "DEBUG DIGEST")
		digests[digest] = true
		if err != nil || len(digest) != 40 {
			t.Fatalf("digest %q: %v", digest, err)
		}
	}
	if len(digests) == 1 {
		t.Error("the control has not diverged, so this workload shows nothing")
	}
}

// startOrderedProxy starts three plain servers, and a proxy that writes all input to them in one
// order. Its clients get the replies of the first.
func startOrderedProxy(t *testing.T) (proxy string, servers []string) {
	for range 3 {
		address := testenv.FreeAddress(t)
		host, port, _ := net.SplitHostPort(address)
		cmd := exec.CommandContext(t.Context(), redisServer[0], "--bind", host, "--port", port, "--save", "")
		cmd.Args, cmd.Dir = append(cmd.Args, redisServer[1:]...), t.TempDir()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { cmd.Wait() })
		waitFor(t, "Redis to start", func() bool { _, err := askText(address, "PING"); return err == nil })
		servers = append(servers, address)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	var order sync.Mutex
	forward := func(client net.Conn) {
		var backends []io.Writer
		for _, to := range []io.Writer{client, io.Discard, io.Discard} {
			backend, err := net.Dial("tcp", servers[len(backends)])
			if err != nil {
				client.Close()
				return
			}
			defer backend.Close()
			go io.Copy(to, backend)
			backends = append(backends, backend)
		}
		defer client.Close()
		for b := make([]byte, 64<<10); ; {
			n, err := client.Read(b)
			if err != nil {
				return
			}
			order.Lock()
			io.MultiWriter(backends...).Write(b[:n])
			order.Unlock()
		}
	}
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			go forward(client)
		}
	}()
	return l.Addr().String(), servers
}

func mustDial(t testing.TB, address string) *textClient {
	t.Helper()
	c, err := dialText(address)
	if err != nil {
		t.Fatal(err)
	}
	c.SetDeadline(time.Now().Add(waitTimeout))
	t.Cleanup(func() { c.Close() })
	return c
}

func testClients(t *testing.T, c *cluster) {
	s := c.replicate(t, "clients", "", redisServer, 1, 2, 3)
	s.expect(3, "BLPOP nothing 0.2", "") // only ticks end it

	subscriber := mustDial(t, s.address[2])
	subscriber.do("SUBSCRIBE news")
	s.expect(1, "PUBLISH news hello", "1")
	if got, err := subscriber.reply(); got != "message news hello" {
		t.Errorf("the subscriber got %q: %v", got, err)
	}

	// SV5: a value of several batches comes back to a client that has closed its side.
	value, half := strings.Repeat("0123456789", 300000), mustDial(t, s.address[1])
	fmt.Fprintf(half, "*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n$%d\r\n%s\r\nGET big\r\n", len(value), value)
	half.Conn.(*net.TCPConn).CloseWrite()
	if got, err := io.ReadAll(half); err != nil || string(got) != "+OK\r\n$3000000\r\n"+value+"\r\n" {
		t.Errorf("the half-closed client got %d bytes: %v", len(got), err)
	}

	out, _ := exec.Command(binary, "status", "-v", "--data", c.Nodes[0].Config.Data).CombinedOutput()
	if !strings.Contains(string(out), "clients") || !strings.Contains(string(out), "serving on "+s.address[3]) {
		t.Errorf("dfs status does not list the service:\n%s", out)
	}

	s.kill(2)
	waitFor(t, "the lost copy's connection to close", func() bool { return s.ask(3, "PUBLISH news again") == "0" })
	s.expectEqual(1, 3)
}

// SV4: the items of memcached survive a snapshot, and reach a copy that was not there.
func testMemcached(t *testing.T, c *cluster) {
	s := c.replicate(t, "items", "--log-limit 64KiB --check-interval 100ms", []string{"memcached"}, 1, 2)
	value := strings.Repeat("v", 1000)
	s.expect(1, "set counter 0 0 1\r\n7", "STORED")
	for i := range 100 {
		s.expect(1+i%2, fmt.Sprintf("set key%d %d 1000 1000\r\n%s", i, i, value), "STORED")
	}
	idle := mustDial(t, s.address[2])
	s.awaitTrim(1, func() { s.expect(1, "set filler 0 0 1000\r\n"+value, "STORED") })
	if got, err := idle.do("incr counter 0"); got != "7" {
		t.Errorf("an old connection gets %q: %v", got, err)
	}
	s.start(3)
	for n := 1; n <= 3; n++ {
		s.expect(n, "incr counter 0", "7")
		for i := n; i < 100; i += 3 {
			s.expect(n, fmt.Sprint("get key", i), fmt.Sprintf("VALUE key%d %d 1000", i, i))
		}
		if strings.Contains(s.log(n), "diverged") {
			t.Errorf("copy %d has diverged", n)
		}
	}
}

// A copy whose digests fail could diverge unnoticed, so its status says that for as long as it lasts.
func testNoDigest(t *testing.T, c *cluster) {
	s := c.replicate(t, "locked", "--check-interval 50ms", redisServer, 1)
	for _, rule := range []string{"-save", "+save"} {
		s.expect(1, "ACL SETUSER dfs-replicate "+rule, "OK")
		waitFor(t, "the status to follow", func() bool {
			s.work(1)
			return strings.Contains(string(s.state(1).Members[0].Info), "cannot compare") == (rule == "-save")
		})
	}
}

// SV8: a minority rebuilds itself, and copies without a majority keep one state and say so.
func testDivergence(t *testing.T, c *cluster) {
	const right, wrong = "a value that is right", "a value that is wrong"
	s := c.replicate(t, "votes", "--check-interval 50ms", redisServer, 1, 2, 3)
	s.expect(3, fmt.Sprintf("SET key %q", right), "OK")
	s.corrupt(3, right, wrong)
	waitFor(t, "copy 3 to diverge", func() bool { s.work(1); return strings.Contains(s.log(3), "has diverged") })
	s.expect(3, "GET key", right)
	if members := s.state(1).Members; !strings.Contains(string(members[len(members)-1].Info), "diverged") {
		t.Errorf("the status of the copy is %s", members[len(members)-1].Info)
	}
	s.expectEqual(1, 2)

	s.stop(3)
	s.corrupt(2, right, wrong)
	for n := 1; n <= 2; n++ {
		waitFor(t, "a conflict", func() bool { s.work(1); return strings.Contains(s.log(n), "all copies differed") })
	}
	waitFor(t, "one state", func() bool { return s.ask(1, "GET key") == s.ask(2, "GET key") })
	waitFor(t, "the status to report it", func() bool {
		status, _ := control.GetStatus(t.Context(), c.Nodes[2].Config.Data)
		i := slices.IndexFunc(status.Programs, func(p control.Program) bool { return p.Name == s.name })
		if i < 0 || len(status.Programs[i].Copies) != 2 {
			return false
		}
		a, b := status.Programs[i].Copies[0], status.Programs[i].Copies[1]
		return a.Conflict > 0 && a.Conflict == b.Conflict && a.Divergences+b.Divergences == 1 && strings.Contains(a.Status, "differed")
	})

	// The state that was kept may be one that no replay leads to.
	kept := s.ask(1, "GET key")
	waitFor(t, "a snapshot", func() bool { return strings.Contains(s.log(1)+s.log(2), "stored a snapshot") })
	s.kill(1, 2)
	s.start(3)
	s.expect(3, "GET key", kept)
}

// SV2: a request that ends the server is reported, and can be skipped without a loss of data.
func testPoison(t *testing.T, c *cluster) {
	s := c.replicate(t, "poison", "", []string{"redis-server", "--rename-command", "SHUTDOWN", "HALT"}, 1, 2)
	s.expect(1, "SET key kept", "OK")
	if reply, err := askText(s.address[2], "HALT NOSAVE"); err == nil {
		t.Fatalf("the request is answered with %q", reply)
	}
	var hints [2]string
	for i := range hints {
		s.awaitExit(i+1, 1)
		hints[i] = regexp.MustCompile(`--skip \d+`).FindString(s.log(i + 1))
	}
	if hints[0] == "" || hints[0] != hints[1] {
		t.Fatalf("the copies suggest %q", hints)
	}
	s.awaitNoMembers()
	s.flags = strings.Fields(hints[0])
	s.start(1)
	s.expect(1, "GET key", "kept")
	s.flags = nil
	s.start(2)
	s.expect(2, "GET key", "kept")
}

// SV7
func testReplace(t *testing.T, c *cluster) {
	s := c.replicate(t, "upgrade", "", redisServer, 1, 2)
	refused := func(flags, why string) {
		t.Helper()
		s.flags, s.server = strings.Fields(flags), []string{"redis-server", "--databases", "32"}
		s.start(3)
		s.awaitExit(3, 3)
		s.awaitLog(3, why)
	}
	s.expect(1, "SET key kept", "OK")
	refused("", "--databases 32")
	refused("--replace", "still has running copies")
	s.kill(1, 2)
	s.awaitNoMembers()
	refused("--replace", "input that is in no snapshot")

	s.flags, s.server = nil, redisServer
	s.start(1, 2)
	s.await(1, 2)
	s.stop(1, 2)
	s.awaitNoMembers()
	s.flags, s.server = []string{"--replace", "--log-limit", "64KiB"}, []string{"redis-server", "--databases", "32"}
	s.start(3)
	s.expect(3, "GET key", "kept")
	s.expect(3, "SELECT 31", "OK")

	// After a checkpoint, the old server executes the rest of its input but what is skipped. A new
	// command that cannot load the data changes nothing.
	s.expect(3, "MOVE key 20", "1")
	s.awaitTrim(3, s.fillRedis(3))
	s.expect(3, "SET key later", "OK")
	askText(s.address[3], "CONFIG SET port 0")
	s.kill(3)
	s.awaitNoMembers()
	s.server = []string{"redis-server", "--databases", "64"}
	s.start(2)
	s.awaitExit(2, 3)
	s.flags = append(s.flags, strings.Fields(regexp.MustCompile(`--skip \d+`).FindString(s.log(2)))...)
	s.server = redisServer
	s.start(2)
	s.awaitExit(2, 3)
	s.awaitLog(2, "cannot carry the data")
	s.server = []string{"redis-server", "--databases", "64"}
	s.start(2)
	s.expect(2, "GET key", "later")
	s.expect(2, `EVAL "redis.call('select', 63) redis.call('select', 20) return redis.call('get', 'key')" 0`, "kept")
}

// A faultySession delays Sync and rejects snapshots.
type faultySession struct {
	session.Session
	syncs    chan streams.Position
	hold     *atomic.Bool
	rejected *atomic.Int32
}

func (s faultySession) Sync(ctx context.Context, id streams.ID, upTo streams.Position) error {
	if s.hold.Load() {
		s.syncs <- upTo
		<-s.syncs
	}
	return s.Session.Sync(ctx, id, upTo)
}

func (s faultySession) Submit(
	ctx context.Context, op *streams.Op, data []byte, done func(streams.Result, error),
) error {
	if op.Code == streams.Section {
		s.rejected.Add(1)
		return errs.New(errs.NoSpace, "no space for a snapshot")
	}
	return s.Session.Submit(ctx, op, data, done)
}

// SV1: with Sync, a reply waits for the disks. SV4: a snapshot that fails loses nothing.
func testSync(t *testing.T, c *cluster) {
	s := c.replicate(t, "durable", "", redisServer, 2)
	faulty := faultySession{syncs: make(chan streams.Position), hold: new(atomic.Bool), rejected: new(atomic.Int32)}
	stopped := make(chan error)
	go func() {
		stopped <- service.Run(t.Context(), service.Config{
			Name: s.name, Command: redisServer, Listen: s.address[1], Data: c.Nodes[0].Config.Data, Sync: true,
			LogLimit: 64 << 10, ClientBuffer: 1 << 20, CheckInterval: time.Second, Timeout: waitTimeout,
			StepTimeout: waitTimeout, Logger: slog.New(slog.DiscardHandler), Serving: func(string) {},
			Dial: func(ctx context.Context, h session.Handler) (_ session.Session, err error) {
				wrapped := faulty
				wrapped.Session, err = socket.Dialer(c.Nodes[0].Config.Data)(ctx, h)
				return wrapped, err
			},
		})
	}()
	t.Cleanup(func() {
		if err := <-stopped; err != nil {
			t.Error(err)
		}
	})
	s.expect(1, "PING", "PONG")
	client := mustDial(t, s.address[1])
	client.do("PING")
	faulty.hold.Store(true)
	io.WriteString(client, "SET key kept\r\n")
	<-faulty.syncs
	client.SetDeadline(time.Now().Add(200 * time.Millisecond))
	if reply, err := client.reply(); !os.IsTimeout(err) {
		t.Errorf("the reply %q has not waited for Sync: %v", reply, err)
	}
	faulty.hold.Store(false)
	faulty.syncs <- streams.Position{}

	waitFor(t, "a snapshot to fail", func() bool {
		s.ask(2, "SET filler "+strings.Repeat("x", 30000))
		return faulty.rejected.Load() > 0
	})
	s.expect(1, "GET key", "kept")
	s.expectEqual(2, 1)
}
