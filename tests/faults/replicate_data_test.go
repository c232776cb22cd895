package faults

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/tests/testenv"
)

// TestServiceData runs the services that move their data, side by side on one cluster.
func TestServiceData(t *testing.T) {
	c := start(t, devcluster.Options{})
	for name, test := range map[string]func(*testing.T, *cluster){
		"Trim": testTrim, "Dump": testDump, "Export": testExport, "Replace": testReplace,
	} {
		t.Run(name, func(t *testing.T) { t.Parallel(); test(t, c) })
	}
}

// No client notices that the log is trimmed, and a copy that starts from the snapshot has the
// connections of the others.
func testTrim(t *testing.T, c *cluster) {
	s := c.replicate(t, "trim", "--log-limit 64KiB", redisServer, 1, 2)
	subscriber, blocked, transaction := mustDial(t, s.address[1]), mustDial(t, s.address[2]), mustDial(t, s.address[1])
	subscriber.do("SUBSCRIBE news")
	io.WriteString(blocked, "BLPOP jobs 0\r\n")
	for _, command := range []string{"SELECT 2", "WATCH key", "MULTI", "SET key queued"} {
		transaction.do(command)
	}
	s.expect(1, "DEBUG POPULATE 1000", "OK")
	s.expect(1, "SET filler x", "OK")
	scanned := s.ask(1, "SCAN 0 COUNT 20")
	s.awaitTrim(1, s.fillRedis(2))
	s.start(3)
	s.expect(3, "SCAN 0 COUNT 20", scanned)
	s.expect(3, "PUBLISH news hello", "1")
	s.expect(3, "RPUSH jobs one", "1")
	io.WriteString(transaction, "EXEC\r\n")
	for client, want := range map[*textClient]string{subscriber: "message news hello", blocked: "jobs one", transaction: "OK"} {
		client.SetDeadline(time.Now().Add(waitTimeout))
		if got, err := client.reply(); got != want {
			t.Errorf("a client gets %q, want %q: %v", got, want, err)
		}
	}
	s.expectEqual(1, 2, 3)

	digest := s.ask(1, "DEBUG DIGEST")
	s.kill(1, 2, 3)
	s.start(2, 3)
	s.expect(2, "DEBUG DIGEST", digest)
	s.await(3)

	// Only the operator closes connections.
	subscriber = mustDial(t, s.address[3])
	subscriber.do("SUBSCRIBE news")
	s.act(1, 0, "--restart")
	if reply, err := subscriber.reply(); err != io.EOF {
		t.Errorf("after a restart the subscriber gets %q: %v", reply, err)
	}
	s.expect(3, "DEBUG DIGEST", digest)
}

// SV6: a dump is larger than the copy's buffer, and a client that stops reading holds up no other.
func testDump(t *testing.T, c *cluster) {
	testenv.NeedPrograms(t, "redis-cli", "redis-check-rdb")
	s := c.replicate(t, "dump", "--client-buffer 64KiB", append([]string{"redis-server", "--rdbcompression", "no"}, redisServer[1:]...), 1, 2)
	s.expect(1, "DEBUG POPULATE 20 key 1000000", "OK")
	slow := mustDial(t, s.address[2])
	io.WriteString(slow, strings.Repeat("GET key:1\r\n", 20))
	slow.Conn.(*net.TCPConn).CloseWrite()

	dump := filepath.Join(t.TempDir(), "dump.rdb")
	host, port, _ := net.SplitHostPort(s.address[2])
	for _, command := range [][]string{{"redis-cli", "-h", host, "-p", port, "--rdb", dump}, {"redis-check-rdb", dump}} {
		if out, err := exec.CommandContext(t.Context(), command[0], command[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command[0], err, out)
		}
	}
	slow.SetDeadline(time.Now().Add(waitTimeout))
	if n, err := io.Copy(io.Discard, slow); n != 20*int64(len("$1000000\r\n\r\n")+1000000) {
		t.Errorf("the slow client has got %d bytes: %v", n, err)
	}
	s.expectEqual(1, 2)

	moved := s.named("moved")
	moved.act(3, 0, append([]string{"--import", dump, "--"}, s.server...)...)
	moved.start(3)
	moved.expect(3, "DEBUG DIGEST", s.ask(1, "DEBUG DIGEST"))
}

// SV9: an export has all acknowledged data, and an import takes all of it or changes nothing.
func testExport(t *testing.T, c *cluster) {
	s := c.replicate(t, "source", "", redisServer, 1)
	s.expect(1, "SET key kept EX 9999", "OK")
	s.expect(1, "ACL SETUSER ann on >secret ~* +get", "OK")
	s.expect(1, "DEBUG POPULATE 1000", "OK")
	client := mustDial(t, s.address[1])
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	if err := errors.Join(os.WriteFile(path("export"), nil, 0o600), os.Symlink("export", path("link"))); err != nil {
		t.Fatal(err)
	}
	s.act(2, 0, "--export", path("link"))
	if got, err := client.do("GET key"); got != "kept" {
		t.Errorf("after the export a client gets %q: %v", got, err)
	}

	testenv.NeedPrograms(t, "tar", "zstd", "memcached")
	shell := func(script string) {
		t.Helper()
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
	}
	shell(`head -c -1 export > short; head -c 1000 export > shorter; cat export export > double; : > empty
		mkdir x; tar -C x -xf export; head -c -20 x/data/dump.rdb > short.rdb
		(printf REDIS0099; tail -c +10 x/data/dump.rdb) > future.rdb
		sed -i 's/"version": "[0-9]*/"version": "99/' x/dfs-export.json; tar -C x --zstd -cf newer .
		sed -i 's/"version": "[0-9]*/"version": "1/' x/dfs-export.json; tar -C x --zstd -cf older .
		printf 'add a 5 0 2\r\nhi\r\n' > items`)
	target := s.named("target")
	for _, bad := range [][]string{ // the file, the server and the error
		{"short", "redis-server", "truncated or damaged"},
		{"shorter", "redis-server", "truncated or damaged"},
		{"double", "redis-server", "follows the end"},
		{"empty", "redis-server", "not an RDB file"},
		{"none", "redis-server", "no such file"},
		{"items", "redis-server", "not an RDB file"},
		{"short.rdb", "redis-server", "EOF"},
		{"future.rdb", "redis-server", "RDB format version 99"},
		{"newer", "redis-server", "is from redis-server 99."},
		{"older", "redis-server", "add --force"},
		{"export", "memcached", "is from redis-server"},
		{"x/data/dump.rdb", "memcached", "not a dump of memcached"},
	} {
		if out := target.act(2, 1, "--import", path(bad[0]), "--", bad[1]); !strings.Contains(out, bad[2]) {
			t.Errorf("importing %s into %s:\n%s", bad[0], bad[1], out)
		}
		if target.state(2).Spec != nil {
			t.Fatalf("importing %s has created the service", bad[0])
		}
	}
	small := s.named("small")
	evicting := []string{"--import", path("x/data/dump.rdb"), "--",
		"redis-server", "--maxmemory", "500kb", "--maxmemory-policy", "allkeys-lru"}
	if out := small.act(2, 1, evicting...); !strings.Contains(out, "raise maxmemory") || small.state(2).Spec != nil {
		t.Errorf("importing more than fits:\n%s", out)
	}
	small.act(2, 0, append([]string{"--force"}, evicting...)...)

	importing := append([]string{"--import", path("export"), "--"}, redisServer...)
	target.act(2, 0, importing...)
	target.start(3)
	target.expect(3, "DEBUG DIGEST", s.ask(1, "DEBUG DIGEST"))
	target.expect(3, "AUTH ann secret", "OK")
	target.expect(3, "SET key changed", "OK")
	if out := target.act(3, 1, importing...); !strings.Contains(out, "service target exists") {
		t.Errorf("a second import:\n%s", out)
	}
	target.expect(3, "GET key", "changed")

	// From memcached-tool's dump to a service, and from there to another while no copy runs.
	items, again := s.named("items1"), s.named("items2")
	items.server, again.server = []string{"memcached"}, []string{"memcached", "-m", "100"}
	items.act(1, 0, "--import", path("items"), "--", "memcached")
	items.start(1)
	items.expect(1, "append a 0 0 1\r\n!", "STORED")
	want := items.ask(1, "gets a")
	items.kill(1)
	items.act(2, 0, "--export", path("export"))
	again.act(2, 0, append([]string{"--import", path("export"), "--"}, again.server...)...)
	again.start(2)
	again.expect(2, "gets a", want)
	again.expect(2, "stats settings", fmt.Sprint("STAT maxbytes ", 100<<20))
}

// writeCertificate writes a certificate for 127.0.0.1 that signs itself, and its key, to one file.
func writeCertificate(t *testing.T, path string) *tls.Config {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	template.Subject.CommonName = "127.0.0.1"
	der, err := x509.CreateCertificate(nil, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	key, _ := x509.MarshalPKCS8PrivateKey(private)
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
	pair, _ := tls.X509KeyPair(text, text)
	config := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool(), ServerName: "127.0.0.1"}
	config.RootCAs.AppendCertsFromPEM(text)
	return config
}

func testTLS(t *testing.T, c *cluster) {
	s, file := c.replicate(t, "secret", "", redisServer, 2), filepath.Join(t.TempDir(), "certificate")
	config := writeCertificate(t, file)
	s.flags = []string{"--tls-cert", file, "--tls-key", file, "--tls-client-ca", file, "--client-buffer", "64KiB"}
	s.start(1)
	s.awaitLog(1, "serves on")
	// ask closes its sending side, and must get all replies nevertheless (SV5).
	ask := func(config *tls.Config, request string) ([]byte, error) {
		raw := mustDial(t, s.address[1]).Conn
		defer raw.Close()
		conn := tls.Client(raw, config)
		io.WriteString(conn, request)
		conn.CloseWrite()
		return io.ReadAll(conn)
	}
	value := strings.Repeat("0123456789", 300000)
	request := fmt.Sprintf("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n$%d\r\n%s\r\nGET big\r\n", len(value), value)
	if got, err := ask(config, request); err != nil || !bytes.Equal(got, []byte("+OK\r\n$3000000\r\n"+value+"\r\n")) {
		t.Errorf("got %d bytes: %v", len(got), err)
	}
	anonymous := config.Clone()
	anonymous.Certificates = nil
	if got, err := ask(anonymous, "SET key anonymous\r\n"); err == nil {
		t.Errorf("a client without a certificate gets %q", got)
	}
	if got, _ := askText(s.address[1], "SET key plain"); got == "OK" {
		t.Error("a client without TLS is served")
	}
	if got, err := ask(writeCertificate(t, file), "EXISTS key\r\n"); string(got) != ":0\r\n" {
		t.Errorf("with a new certificate: %q, %v", got, err)
	}
	if got, err := ask(config, "PING\r\n"); err == nil {
		t.Errorf("with the old certificate: %q", got)
	}
}
