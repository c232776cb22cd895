package replicated_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/rpc"
	"dfs/replicated"
)

var (
	totals = replicated.NewType[int]("total")
	raise  = replicated.NewUpdate(totals, "raise", func(total *int, _ replicated.Stamp, n int) (int, error) {
		*total += n
		return *total, nil
	})
)

// A connected program outlives its node, and appears in the status.
func TestConnect(t *testing.T) {
	ctx, config := t.Context(), replicated.Config{Dir: t.TempDir()}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	if _, err := replicated.Connect(ctx, config.Dir); err == nil || !strings.Contains(err.Error(), "no node is running") {
		t.Errorf("Connect without a node: got error %v", err)
	}
	server, err := replicated.Start(ctx, config)
	check(err)
	defer server.Close()
	if _, err := replicated.Start(ctx, config); !errors.Is(err, replicated.ErrBusy) {
		t.Errorf("a second Start: got error %v", err)
	}
	program, err := replicated.Connect(ctx, config.Dir)
	check(err)
	defer program.Close()
	if _, err := program.Token(ctx); !errors.Is(err, replicated.ErrInvalid) {
		t.Errorf("Token of a standalone node: got error %v", err)
	}
	total, err := replicated.Open(ctx, program, totals, "sales", replicated.Options{})
	check(err)
	_, err = raise.Call(ctx, total.Shard(0), 1)
	check(err)
	status, err := control.GetStatus(ctx, config.Dir)
	check(err)
	if p := status.Programs; len(p) != 1 || p[0].Name != "sales" || p[0].Kind != "object" || len(p[0].Copies) != 1 {
		t.Errorf("the status lists %+v", p)
	}

	_, err = control.Stop.Call(ctx, config.Dir, rpc.None{})
	check(err)
	if <-server.Done(); !errors.Is(server.Err(), replicated.ErrClosed) || program.Err() != nil {
		t.Errorf("the node has ended with %v, and the program with %v", server.Err(), program.Err())
	}
	sent, err := raise.Send(ctx, total.Shard(0), 2)
	check(err)
	restarted, err := replicated.Start(ctx, config)
	check(err)
	defer restarted.Close()
	if sum, err := sent.Reply(ctx); sum != 3 || err != nil {
		t.Errorf("the total is %d, %v; want 3", sum, err)
	}
	check(program.Close())
}

// The package works in another module, without cgo and without root.
func TestOtherModule(t *testing.T) {
	dir := t.TempDir()
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	for _, from := range []string{"testdata/counter/main.go", "../go.mod", "../go.sum"} {
		text, err := os.ReadFile(from)
		if err = errors.Join(err, os.WriteFile(filepath.Join(dir, filepath.Base(from)), text, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	run := func(attr *syscall.SysProcAttr, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off", "GOPROXY=off")
		cmd.SysProcAttr = attr
		output, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", args, err, output)
		}
		return string(output)
	}
	// The module keeps the requirements of dfs, so that the build downloads nothing.
	run(nil, "go", "mod", "edit", "-module=example.com/counter", "-require=dfs@v0.0.0", "-replace=dfs="+root)
	run(nil, "go", "list", "-deps", ".")
	// The other module may import all that the program needs. A build there would compile all of dfs
	// again, because with -trimpath the version of a module is part of the build cache's keys.
	run(nil, "go", "-C", root, "build", "-ldflags=-s -w", "-o", dir, "./replicated/testdata/counter")

	var user *syscall.SysProcAttr
	if os.Geteuid() == 0 {
		const nobody = 65534
		user = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chown(dir, nobody, nobody),
			os.Chown(filepath.Join(dir, "counter"), nobody, nobody))
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, want := range []string{"1\n", "2\n"} {
		if got := run(user, "./counter"); got != want { // and no log
			t.Errorf("the program printed %q, want %q", got, want)
		}
	}
}
