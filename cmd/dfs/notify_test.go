package main

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"dfs/internal/host/mount"
	"dfs/tests/testenv"
)

// A service of Type=notify counts as started once its node serves.
func TestNotifyReady(t *testing.T) {
	dir := t.TempDir()
	socket := filepath.Join(dir, "notify")
	manager, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer manager.Close()
	t.Setenv("NOTIFY_SOCKET", socket)
	data := filepath.Join(dir, "data")
	create := []string{"init", "--listen", testenv.FreeAddress(t), "--data", data}
	if code := run(t.Context(), create, nil, io.Discard, t.Output()); code != exitOK {
		t.Fatalf("dfs init exited with code %d", code)
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan int, 1)
	go func() {
		ended <- run(ctx, []string{"node", "--data", data}, nil, io.Discard, t.Output())
	}()
	if err := manager.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	word := make([]byte, 100)
	n, _, err := manager.ReadFrom(word)
	if string(word[:n]) == "STATUS=" {
		n, _, err = manager.ReadFrom(word)
	}
	if err != nil || string(word[:n]) != "READY=1" {
		t.Errorf("systemd received %q, %v", word[:n], err)
	}
	stop()
	if code := <-ended; code != exitOK {
		t.Errorf("the node exited with code %d", code)
	}
}

// A node that is shutting down does not exec, which would lose the shutdown request.
func TestStopBeforeExec(t *testing.T) {
	if _, ok := os.LookupEnv(upgradeStateVariable); ok {
		t.Fatal("the process executed a new binary")
	}
	ctx, stop := context.WithCancel(t.Context())
	stop()
	if err := (&env{stderr: t.Output()}).reload(ctx, nil, "").Exec(&mount.Upgrade{}); !errors.Is(err,
		context.Canceled) {
		t.Error(err)
	}
}
