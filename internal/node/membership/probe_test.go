package membership

import (
	"io"
	"net"
	"strings"
	"testing"

	"dfs/internal/leaf/hint"
	"dfs/tests/testenv"
)

// An address that does not lead to the joiner spends no token and removes no node.
func TestJoinProbesAddress(t *testing.T) {
	echo, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer echo.Close()
	go func() {
		if nc, err := echo.Accept(); err == nil {
			_, _ = io.Copy(nc, nc)
			nc.Close()
		}
	}()
	d := newJoinServer(t, "photos")
	d.stop(2)
	token := d.token(t, 2)
	for address, want := range map[string]string{
		testenv.FreeAddress(t): "refused", echo.Addr().String(): "another program",
	} {
		c := joiner(t)
		c.Advertise = address
		_, err := Join(t.Context(), token, c)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(hint.Of(err), "same token") {
			t.Errorf("%s: got %v, hint %q; want %q", address, err, hint.Of(err), want)
		}
	}
	if len(d.claims().open()) != 0 || len(d.cluster.all()) != 2 {
		t.Errorf("claims %v, nodes %v", d.claims().open(), d.cluster.all())
	}
	if _, err := Join(t.Context(), token, joiner(t)); err != nil {
		t.Error(err)
	}
}
