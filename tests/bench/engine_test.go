package bench

import (
	"context"
	"net"
	"testing"
)

// An engine that fails to start is closed only once. A second close would hang the worker.
func TestEngineStartFailure(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	w := &worker{listener: l}
	cmd := command{Do: "engine", Dir: t.TempDir(), Addrs: []string{l.Addr().String(), "127.0.0.1:1"}}
	if err := w.execute(ctx, cmd, &reply{}); err == nil {
		t.Error("engine started without its peer")
	}
	w.close()
}
