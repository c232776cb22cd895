package cluster

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"filippo.io/age"

	"dfs/internal/api/control"
	"dfs/tests/storetest"
	"dfs/tests/testenv"
)

// bundle runs dfs debug bundle. It returns the files of the archive by their path below its directory, with the
// profiles decompressed, and the warnings of the command.
func (c *cluster) bundle(data string, flags ...string) (files map[string]string, warnings string) {
	c.t.Helper()
	cmd := exec.Command(binary, append([]string{"debug", "bundle", "--data", data, "--output", "-"}, flags...)...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		c.t.Fatalf("dfs debug bundle: %v\n%s", err, &stderr)
	}
	files = map[string]string{}
	for archive := tar.NewReader(bytes.NewReader(gunzip(c.t, out))); ; {
		header, err := archive.Next()
		if err == io.EOF {
			return files, stderr.String()
		} else if err != nil {
			c.t.Fatal(err)
		}
		content, _ := io.ReadAll(archive) // Next reports the error
		if strings.HasSuffix(header.Name, ".pprof") {
			content = gunzip(c.t, content)
		}
		_, name, _ := strings.Cut(header.Name, "/")
		files[name] = string(content)
	}
}

func gunzip(t testing.TB, compressed []byte) []byte {
	t.Helper()
	r, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		t.Fatal(err)
	}
	plain, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return plain
}

// privateKeys returns the private keys in the files that match a pattern, in each usual encoding.
func privateKeys(t *testing.T, pattern string) (keys []string) {
	t.Helper()
	paths, _ := filepath.Glob(pattern)
	if len(paths) == 0 {
		t.Fatalf("no file matches %s", pattern)
	}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		block, _ := pem.Decode(text)
		if block == nil {
			t.Fatalf("%s has no key: %v", path, err)
		}
		seed := block.Bytes[len(block.Bytes)-ed25519.SeedSize:]
		keys = append(keys, string(seed), hex.EncodeToString(seed), base64.StdEncoding.EncodeToString(seed),
			base64.StdEncoding.EncodeToString(block.Bytes)[24:]) // all keys begin alike
	}
	return keys
}

// A bundle has the part of every node, and no piece of a key, a token, the credentials of the backup or a file.
func TestBundleHasNoSecrets(t *testing.T) {
	_, target := storetest.New(t, storetest.MinIO, storetest.BucketOptions{})
	c := start(t, "--clients", "1")
	node := c.data(1)
	client := filepath.Join(c.dir, "clients", "1", "data")
	backupKey, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	c.dfs("backup", "init", target.Target, "--recipient", backupKey.Recipient().String(), "--data", node)

	// Redact would let these contents pass.
	contents := "the launch is on " + strings.ToLower(rand.Text()[:8])
	secrets := []string{contents, storetest.Secret, storetest.KeyID, backupKey.String()}
	secrets = append(secrets, privateKeys(t, filepath.Join(c.dir, "node*", "data", "keys", "*.key"))...)
	secrets = append(secrets, privateKeys(t, filepath.Join(client, "client.key"))...)
	var tokens []string
	for _, kind := range []string{"--client=false", "--client", "--issuer"} {
		tokens = append(tokens, strings.TrimSpace(c.dfs("token", "create", kind, "--data", node)))
	}
	for _, mount := range []string{c.path(1), c.path(2), c.clientStatus(1).Mount} {
		run(t, mount, "sh", "-ec", `yes "$0" | head -n 10000 >>plan; sync plan; cat plan >/dev/null`, contents)
		for _, token := range tokens { // the mount logs a name that is not a time
			if _, err := os.Stat(filepath.Join(mount, "@t="+token[:min(len(token), 250)])); !os.IsNotExist(err) {
				t.Fatal(err)
			}
		}
	}
	c.dfs("backup", "sync", "--data", node)
	if log, _ := os.ReadFile(filepath.Join(c.dir, "node1", "log")); !bytes.Contains(log, []byte(tokens[0][:100])) {
		t.Fatalf("the test has put no token into the log:\n%s", log)
	}

	for data, parts := range map[string][]string{node: {"node1", "node2", "node3"}, client: {"client"}} {
		files, warnings := c.bundle(data, "--profile", "200ms")
		want := map[string]string{
			"version.txt": "kernel", "settings.toml": "memory = ", "status.json": `"phase": "serving"`,
			"log.txt": "msg=serving", "goroutines.txt": "runtime/pprof", "heap.pprof": "inuse_space", "cpu.pprof": "cpu",
		}
		for _, part := range parts {
			for name, text := range want {
				if got := files[part+"/"+name]; !strings.Contains(got, text) {
					t.Errorf("%s/%s lacks %q: %.200q", part, name, text, got)
				}
			}
		}
		if warnings != "" {
			t.Errorf("the command says: %s", warnings)
		}
		for name, content := range files {
			if data == client && strings.HasPrefix(name, "node") {
				t.Errorf("the bundle of a client has %s", name)
			}
			for _, secret := range append(secrets, tokens...) {
				const piece = 16
				for i := 0; i+piece <= len(secret); i += 4 {
					if strings.Contains(content, secret[i:i+piece]) {
						t.Fatalf("%s has %q", name, secret[i:i+piece])
					}
				}
			}
		}
	}
}

// A bundle needs neither a quorum nor the local node, and says what it lacks. It needs the keys of a node.
func TestBundleWithoutQuorum(t *testing.T) {
	c := start(t)
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "only root can act as another user")
	}
	// Even with modes that are too loose, another user gets nothing from any node.
	run(t, c.dir, "chmod", "755", filepath.Dir(filepath.Dir(c.dir)), filepath.Dir(c.dir), ".", "node1", "node1/data")
	run(t, c.dir, "cp", binary, "dfs")
	stranger := exec.Command("./dfs", "debug", "bundle", "--data", c.data(1), "--output", "-")
	stranger.Dir = c.dir
	stranger.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	if out, err := stranger.CombinedOutput(); err == nil || !bytes.Contains(out, []byte("permission denied")) {
		t.Errorf("another user got %v, and %.200q", err, out)
	}

	hung, err := control.Holder(c.data(2))
	if err != nil || hung == 0 {
		t.Fatal(hung, err)
	}
	c.dfs("dev", "kill", c.dir, "1")
	if err := syscall.Kill(hung, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer syscall.Kill(hung, syscall.SIGKILL)
	files, warnings := c.bundle(c.data(1), "--profile", "0s")
	if !strings.Contains(files["node3/status.json"], `"verdict": "unavailable"`) {
		t.Errorf("the status of node 3 is %.300q", files["node3/status.json"])
	}
	for _, want := range []string{"missing: node1: no node is running", "missing: node2: no answer within"} {
		if !strings.Contains(warnings, want) || !strings.Contains(files["summary.txt"], want) {
			t.Errorf("%q is not in both of:\n%s\n%s", want, warnings, files["summary.txt"])
		}
	}
}
