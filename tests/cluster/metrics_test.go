package cluster

import (
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"dfs/internal/api/control"
	"dfs/tests/testenv"
)

// scrape returns the metrics at an address, or the text of the error.
func scrape(address string) string {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get("http://" + address + "/metrics")
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body) // the caller looks for what it needs
	return string(text)
}

// A client serves its metrics through a live upgrade, a remount and a crash.
func TestClientMetrics(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "only root can remount")
	}
	c := start(t, "--nodes", "1")
	data := filepath.Join(t.TempDir(), "client")
	mount := t.TempDir()
	first := testenv.FreeAddress(t)
	second := testenv.FreeAddress(t)
	check := func(address string) {
		t.Helper()
		run(t, mount, "sh", "-ec", "mktemp -d XXXXXX; sync .") // without the sync, the crash would fail the next call
		got := scrape(address)
		for _, want := range []string{
			`dfs_client_info{client="1",`, "dfs_health 0", `dfs_losses_total{client=""}`,
			`dfs_request_duration_seconds_count{request="mkdir"}`, "go_goroutines",
		} {
			if !strings.Contains(got, "\n"+want) {
				t.Fatalf("%s lacks %s:\n%s", address, want, got)
			}
		}
	}
	taken, err := net.Listen("tcp", second)
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	refused := func(args ...string) {
		t.Helper()
		if out, err := runDFS(args...); err == nil || !strings.Contains(out, "serve the metrics") {
			t.Fatalf("dfs %q with a port that is taken: %v: %s", args, err, out)
		}
	}

	token := strings.TrimSpace(c.dfs("token", "create", "--client", "--data", c.data(1)))
	refused("mount", token, mount, "--data", data, "-o", "metrics="+second)
	c.dfs("mount", data, mount, "-o", "metrics="+first)
	defer run(t, "/", "umount", mount)
	check(first)
	c.dfs("client", "reload", "--data", data)
	check(first)
	c.dfs("mount", data, mount, "-o", "remount,noatime")
	check(first)
	refused("mount", data, mount, "-o", "remount,metrics="+second)
	check(first)

	taken.Close()
	c.dfs("mount", data, mount, "-o", "remount,metrics="+second)
	check(second)
	if got := scrape(first); !strings.Contains(got, "connection refused") {
		t.Errorf("the earlier address answers: %.100s", got)
	}
	pid, err := control.Holder(data)
	if err != nil || pid == 0 || syscall.Kill(pid, syscall.SIGKILL) != nil {
		t.Fatal(pid, err)
	}
	waitFor(t, "the client has restarted", func() bool {
		st, err := control.GetStatus(t.Context(), data)
		return err == nil && st.PID != pid && st.Phase == control.Serving
	})
	check(second)
}
