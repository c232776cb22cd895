package interpose

import (
	"bytes"
	"crypto/sha1"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

func resp(args ...string) string {
	s := fmt.Sprintf("*%d\r\n", len(args))
	for _, arg := range args {
		s += fmt.Sprintf("$%d\r\n%s\r\n", len(arg), arg)
	}
	return s
}

func startRedis(t testing.TB, args ...string) *replica {
	t.Helper()
	return launch(t, Config{Program: inspect(t, append([]string{"redis-server"}, args...)...)})
}

func redisRequest(intn func(int) int) string {
	k, n := intn(50), intn(1000)
	requests := []string{
		"APPEND a%d %d", "SET t%d v PX 1%d", "PTTL t%d%.0s", "SPOP s%d%.0s", "SADD s%d m%d x y z", "SMEMBERS s%d%.0s",
		"XADD x%d * f %d", "RPUSH l%d %d", "BLPOP l%d 0.0%d1", "SETRANGE big%d %d00 x", "UNLINK s%d big%d",
		`EVAL "for i=1,100 do redis.call('sadd',KEYS[1],'e'..i) end return tostring({})" 1 s%d %d`,
	}
	if intn(20) == 0 {
		return []string{"RANDOMKEY", "TIME", "SCAN 0", "CLIENT INFO", "ACL GENPASS", "INFO stats"}[intn(6)] + "\r\n"
	}
	request := requests[intn(len(requests))]
	if short, ok := strings.CutSuffix(request, "%.0s"); ok {
		return fmt.Sprintf(short, k) + "\r\n"
	}
	return fmt.Sprintf(request, k, n) + "\r\n"
}

// IP1, IP4: copies stay equal through expiry, eviction and lazy freeing, also after a restart.
func TestRedisCopiesStayEqual(t *testing.T) {
	p := inspect(t, "redis-server", "--maxmemory", "3mb", "--maxmemory-policy", "allkeys-lru",
		"--lazyfree-lazy-eviction", "yes")
	w := newWorkload(t, 600, redisRequest)
	r := playEqually(t, p, "", epoch, w)
	stats := r.ask(1, "INFO everything\r\n")
	for _, counter := range []string{"evicted_keys", "expired_keys", "lazyfreed_objects"} {
		if !strings.Contains(stats, counter) || strings.Contains(stats, counter+":0\r") {
			t.Errorf("the workload left %s at 0", counter)
		}
	}
	playEqually(t, p, r.save(), r.now, w[:200])
}

func TestSeedAndTimeReachTheServer(t *testing.T) {
	p := inspect(t, "redis-server")
	a, b := launch(t, Config{Program: p, Seed: [32]byte{1}}), launch(t, Config{Program: p, Seed: [32]byte{2}})
	if x, y := a.ask(1, "ACL GENPASS\r\n"), b.ask(1, "ACL GENPASS\r\n"); x == y {
		t.Errorf("two seeds gave %q", x)
	}
	a.want(1, "TIME", fmt.Sprintf("*2 $10 %d *", epoch/1e9))
}

// Two servers that differ in one argument of one request have different digests.
func TestRedisDigest(t *testing.T) {
	p := inspect(t, "redis-server")
	digest := func(request string, n int) [32]byte {
		r := launch(t, Config{Program: p})
		defer r.Close()
		r.want(1, "SET k v\r\nXADD s 1-1 f v\r\nXADD s 1-2 f v\r\nXGROUP CREATE s g 0", "+OK $3 1-1 $3 1-2 +OK")
		if reply := r.ask(1, fmt.Sprintf(request+"\r\n", n)); reply[0] == '-' {
			t.Fatalf("%s: %s", request, reply)
		}
		return r.digest()
	}
	for _, request := range []string{
		"SET k %d", "EXPIRE k 10%d", "XGROUP CREATE s group%d 0", "XGROUP SETID s g 1-%d", "XSETID s 9-%d",
		"XREADGROUP GROUP g reader%d STREAMS s >", "ACL SETUSER ann >%d", "CONFIG SET timeout 10%d",
		`FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() return %d end)"`,
	} {
		if digest(request, 1) == digest(request, 2) {
			t.Errorf("the digest does not cover %s", request)
		}
	}
	if first := digest("SET k %d", 1); digest("SET k %d", 1) != first {
		t.Error("equal servers have different digests")
	}
}

// IP7: what clients hold on to survives a checkpoint, and a digest leaves no trace.
func TestRedisCheckpoint(t *testing.T) {
	needCheckpoints(t)
	r := startRedis(t)
	r.want(1, "SUBSCRIBE c", "*3 *")
	r.want(2, "BLPOP q 5", "")
	r.want(3, "SELECT 3\r\nWATCH k\r\nMULTI\r\nSET k v", "+OK +OK +OK +QUEUED")
	r.ask(4, "*2\r\n$4\r\nECHO\r\n$4\r\nha")
	r.want(5, resp("SCRIPT", "LOAD", "return 7"), "$40 *")
	stats := r.ask(5, "INFO persistence\r\nCONFIG GET rdbcompression\r\n")
	r.pass(time.Second)
	r.digest()
	r.migrate()
	r.migrate()
	r.want(5, "PUBLISH c hi", ":1")
	r.want(1, "", "*3 $7 message $1 c $2 hi")
	r.want(3, "EXEC\r\nGET k", "*1 +OK $1 v")
	r.want(4, "lf", "$4 half")
	r.pass(3900 * time.Millisecond)
	r.want(2, "", "")
	r.pass(300 * time.Millisecond)
	r.want(2, "", "*-1")
	after := r.ask(5, "INFO persistence\r\nCONFIG GET rdbcompression\r\n")
	if strings.Replace(after, "since_last_save:1", "since_last_save:0", 1) != stats {
		t.Errorf("before the digest:\n%s\nafter it:\n%s", stats, after)
	}
	r.want(5, "BGSAVE", "+Background saving started") // the server has not seen its end when it is to save
	r.digest()
	r.restart().want(1, fmt.Sprintf("EVALSHA %x 0", sha1.Sum([]byte("return 7"))), ":7")
}

// IP8: a dump that a child sends through a pipe reaches a slow client whole. Meanwhile the server can be saved.
func TestRedisSendsDumpOfChild(t *testing.T) {
	needCheckpoints(t)
	r := startRedis(t, "--repl-diskless-sync-delay", "0", "--rdbcompression", "no")
	library := "#!lua name=l\nredis.register_function('f', function() return 1 end) -- " + strings.Repeat("x", 200_000)
	r.want(1, resp("FUNCTION", "LOAD", library), "$1 l")
	begin := func(conn uint64) {
		r.window = 1000
		r.want(conn, "REPLCONF capa eof rdb-only 1 rdb-filter-only functions", "+OK") // as redis-cli --functions-rdb
		if err := r.send(conn, "SYNC\r\n"); err != nil {
			t.Fatal(err)
		}
		r.pass(3 * time.Second)
	}
	begin(2)
	r.digest()
	r.migrate()
	var b Batch
	b.Step(r.now, slice)
	b.Credit(2, 1<<20)
	r.mustRun(&b)
	r.pass(time.Second)
	header, dump, _ := strings.Cut(strings.TrimSpace(string(r.unread[2])), "\r\n")
	mark, ok := strings.CutPrefix(header, "$EOF:")
	if !ok || !strings.Contains(dump, library) || !strings.HasSuffix(dump, mark) {
		t.Errorf("got %q and %d bytes", header, len(dump))
	}
	begin(3)
	r.window = 1 << 20
	r.restart().want(1, "FCALL f 0", ":1")
}

func needCheckpoints(t *testing.T) {
	if runtime.GOARCH != "amd64" {
		t.Skip("checkpoints need amd64")
	}
}

func TestCheckpointOfAnotherProcessor(t *testing.T) {
	needCheckpoints(t)
	r := startRedis(t)
	r.processor = append(slices.Clone(r.processor), "avx9000")
	_, err := Start(t.Context(), Config{Program: r.cfg.Program, Dir: t.TempDir(), State: r.checkpoint()})
	if !errors.Is(err, ErrProcessor) || !strings.HasSuffix(err.Error(), ": avx9000") {
		t.Errorf("got %v", err)
	}
}

// IP3, IP7: a dump arrives in the pieces that its credit allows, while other clients are served. It
// continues after a checkpoint, although the file from which it comes has been replaced.
func TestRedisDumpFollowsCredit(t *testing.T) {
	needCheckpoints(t)
	r := startRedis(t, "--enable-debug-command", "yes", "--rdbcompression", "no")
	r.want(1, "DEBUG POPULATE 100 k 10000", "+OK")
	r.window = 100_000
	r.send(2, "SYNC\r\n")
	r.pass(300 * time.Millisecond)
	want, err := os.ReadFile(filepath.Join(r.cfg.Dir, redisDump))
	if err != nil {
		t.Fatal(err)
	}
	r.want(1, "FLUSHALL\r\nSAVE", "+OK +OK")
	r.migrate()
	for credit := 100_000; credit < len(want); credit += 70_000 {
		if len(r.unread[2]) != credit {
			t.Fatalf("%d bytes have arrived with a credit of %d", len(r.unread[2]), credit)
		}
		var b Batch
		b.Step(r.now, slice)
		b.Credit(2, 70_000)
		r.mustRun(&b)
	}
	if !bytes.Contains(r.unread[2], want) {
		t.Error("the dump has not arrived whole")
	}
}

// IP6: a request after which nothing could reach the server counts as its end.
func TestRedisStopsListening(t *testing.T) {
	if err := startRedis(t).send(1, "CONFIG SET port 0\r\n"); !errors.Is(err, ErrExited) {
		t.Errorf("got %v", err)
	}
}

func TestExistingData(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"old.rdb", "appendonlydir"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(dir)
	for args, want := range map[string]string{
		"":                                 "",
		"--dbfilename old.rdb":             filepath.Join(dir, "old.rdb"),
		"--dbfilename old.rdb --dir /none": "",
		"--appendonly yes --dir " + dir:    filepath.Join(dir, "appendonlydir"),
		"--appendonly yes --appendonly no": "",
	} {
		if got := inspect(t, strings.Fields("redis-server "+args)...).ExistingData(); got != want {
			t.Errorf("%q: got %q, want %q", args, got, want)
		}
	}
}

func TestRedisCommands(t *testing.T) {
	r := startRedis(t, "--enable-debug-command", "yes", "--busy-reply-threshold", "50", "--daemonize", "yes",
		"--io-threads", "4")

	r.want(1, "BLPOP q 2", "")
	r.pass(1900 * time.Millisecond)
	r.want(1, "", "")
	r.pass(300 * time.Millisecond)
	r.want(1, "", "*-1")

	r.want(2, "SUBSCRIBE c", "*3 *")
	r.want(1, "MULTI\r\nPUBLISH c hi\r\nINCR n\r\nEXEC", "+OK +QUEUED +QUEUED *2 :1 :1")
	r.want(2, "", "*3 $7 message $1 c $2 hi")

	r.want(1, "DEBUG SLEEP 3", "")
	if _, err := r.tryDigest(); !errors.Is(err, ErrBusy) {
		t.Fatalf("digest of a sleeping server: %v", err)
	}
	r.pass(3100 * time.Millisecond)
	r.want(1, "", "+OK")

	r.want(1, `EVAL "for i = 1, 5e9 do end" 0`, "")
	r.want(3, "GET n", "-BUSY*")
	r.want(3, "SCRIPT KILL", "+OK")
	r.want(1, "", "-ERR Script killed*")

	r.want(1, "BGSAVE", "+Background saving started")
	r.pass(300 * time.Millisecond)
	r.want(1, "CONFIG SET appendonly yes", "+OK")
	r.pass(300 * time.Millisecond)
	info := r.ask(1, "INFO persistence\r\n")
	if strings.Contains(info, ":err") || strings.Contains(info, "in_progress:1") {
		t.Errorf("after BGSAVE and an AOF rewrite: %s", info)
	}

	r.want(1, "MIGRATE 127.0.0.1 6379 n 0 100", "-IOERR*")
	for _, command := range []string{"SHUTDOWN", "REPLICAOF localhost 1"} {
		r.want(1, command, "-ERR unknown command*")
	}
	r.want(1, "CONFIG SET port 7000", "+OK")
	r.want(4, "INCR n\r\nQUIT", ":2 +OK")
	if !r.closed[4] {
		t.Error("QUIT did not close the connection")
	}
	r.want(4, "PING", "")
	r.restart().want(1, "GET n", "$1 2")
}

// IP4: data, TTLs, scripts, functions, settings and accounts survive, also a second restart.
func TestRedisSave(t *testing.T) {
	conf := filepath.Join(t.TempDir(), "redis.conf")
	if err := os.WriteFile(conf, []byte("# comment\nrequirepass first\nport 1\ndir /none\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := startRedis(t, conf, "--rename-command", "SHUTDOWN", "")
	r.want(1, "GET k", "-NOAUTH*")
	r.want(1, "AUTH first\r\nSET k v\r\nSET brief v EX 2", "+OK +OK +OK")
	r.want(1, "DEBUG DIGEST", "-ERR DEBUG command not allowed*")
	r.want(1, resp("SCRIPT", "LOAD", "return 0")+"SCRIPT FLUSH", "$40 *")
	r.want(1, resp("script", "load", "return 1"), "$40 *")
	r.want(1, resp("EVAL", "return 2", "0"), ":2")
	r.want(1, resp("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 3 end)"), "$1 l")
	r.want(1, "CONFIG SET requirepass second maxmemory 77mb\r\nACL SETUSER ann on >pw ~k +get", "+OK +OK")

	state := r.restart().save()
	saved, _ := os.ReadFile(filepath.Join(state, dataDir, redisConf))
	if found := regexp.MustCompile(`(?m)^(dir|save|protected-mode|port) .*|replicaof|dfs-replicate`).Find(saved); found != nil {
		t.Errorf("a bare server would get the setting %q", found)
	}
	r = launch(t, Config{Program: r.cfg.Program, Time: r.now, State: state})
	evalsha := func(script string) string { return fmt.Sprintf("EVALSHA %x 0", sha1.Sum([]byte(script))) }
	r.want(1, "AUTH first", "-WRONGPASS*")
	r.want(1, "AUTH second\r\nCONFIG GET maxmemory", "+OK *2 $9 maxmemory $8 80740352")
	r.want(1, evalsha("return 0"), "-NOSCRIPT*")
	r.want(1, evalsha("return 1")+"\r\n"+evalsha("return 2")+"\r\nFCALL f 0", ":1 :2 :3")
	r.want(2, "AUTH ann pw\r\nGET k\r\nDEL k", "+OK $1 v -NOPERM*")
	r.want(1, "EXISTS brief", ":1")
	r.pass(2100 * time.Millisecond)
	r.want(1, "EXISTS brief", ":0")
}

// Options that the user changes between two starts take precedence over the saved ones.
func TestRedisRestartsWithOtherOptions(t *testing.T) {
	r := startRedis(t, "--requirepass", "old", "--hz", "20", "--timeout", "900")
	r.want(1, "AUTH old\r\nSET k v\r\nCONFIG SET timeout 800", "+OK +OK +OK")
	p := inspect(t, "redis-server", "--databases", "32", "--timeout", "900")
	r = launch(t, Config{Program: p, State: r.save()})
	r.want(1, "GET k\r\nSELECT 31\r\nCONFIG GET hz\r\nCONFIG GET timeout",
		"$1 v +OK *2 $2 hz $2 10 *2 $7 timeout $3 800")
}

// The settings that dfs adds cause no complaints in the server's log.
func TestRedisAcceptsEnvironment(t *testing.T) {
	var log bytes.Buffer
	launch(t, Config{Program: inspect(t, "redis-server"), Log: &log}).Close()
	if text := log.String(); strings.Contains(text, "<jemalloc>") || !strings.Contains(text, "Ready to accept") {
		t.Errorf("the log is:\n%s", text)
	}
}

// IP3
func TestLargeValuesAndManyConnections(t *testing.T) {
	r := startRedis(t)
	value := strings.Repeat("0123456789abcdef", 1<<20)
	got := r.ask(1, resp("SET", "k", value)+"GET k\r\n")
	if got != fmt.Sprintf("+OK\r\n$%d\r\n%s\r\n", len(value), value) {
		t.Fatalf("got %d bytes: %.50q", len(got), got)
	}
	conns := min(3000, r.cfg.Program.maxFiles-100)
	var b Batch
	b.Step(r.now, slice)
	for conn := range conns {
		b.Open(10+conn, r.window)
		b.Data(10+conn, []byte("INCR n\r\n"))
		b.Close(10 + conn)
	}
	r.mustRun(&b)
	for conn := range conns {
		if got := r.unread[10+conn]; len(got) < 4 || got[0] != ':' || !r.closed[10+conn] {
			t.Fatalf("connection %d got %q, closed %v", conn, got, r.closed[10+conn])
		}
	}
}

// BenchmarkRedis measures one copy with steps of 20 requests. The time is that of both processes.
func BenchmarkRedis(b *testing.B) {
	r := launch(b, Config{Program: inspect(b, "redis-server"), Output: func(Output) {}})
	request := []byte(resp("SET", "key:000000012345", strings.Repeat("x", 64)))
	var batch Batch
	for conn := range uint64(20) {
		r.ask(conn, "")
	}
	b.ReportAllocs()
	for i := 0; i < b.N; i += 20 {
		r.now += int64(100 * time.Microsecond)
		batch.Clear()
		batch.Step(r.now, slice)
		for conn := range uint64(20) {
			batch.Data(conn, request)
		}
		r.mustRun(&batch)
	}
	r.Close()
	state := r.proc.state
	b.ReportMetric(float64(state.UserTime()+state.SystemTime())/float64(b.N), "server-cpu-ns/op")
}

// IP6: a stopped server does not get the long timeout for saving, during which the whole service would wait.
func TestSaveOfStoppedServer(t *testing.T) {
	r := startRedis(t)
	r.cfg.Timeout = time.Second
	if err := syscall.Kill(r.Pid(), syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	if err := r.Save(epoch, t.TempDir()); !errors.Is(err, ErrStuck) || time.Until(r.deadline) <= 0 {
		t.Errorf("got %v, %v before the extended deadline", err, time.Until(r.deadline))
	}
}
