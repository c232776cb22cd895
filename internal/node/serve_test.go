package node

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/membership"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/router"
)

// The calls of a start may fail before Run of the engine returns. Their errors have only the text of
// the cause, so the start must wait for the engine's own.
func TestStartReportsErrorOfEngine(t *testing.T) {
	c := Config{Data: filepath.Join(t.TempDir(), "data")}.WithDefaults()
	n := &instance{cfg: c, opts: Options{Clock: time.Now}, log: slog.New(slog.DiscardHandler)}
	t.Cleanup(func() { must(t, n.cleanup.run()) })
	must(t, n.open(nil, nil, func() {}))
	cause := &shards.DivergenceError{}
	n.engine.Abandon(cause)
	n.engine.Close()
	n.members = new(membership.Manager) // synctest.Wait needs it without a channel from outside

	synctest.Test(t, func(t *testing.T) {
		ended, result := make(chan error, 1), make(chan error, 1)
		go func() { result <- n.awaitFirstView(t.Context(), ended) }()
		synctest.Wait()
		ended <- cause
		if err := <-result; !errors.As(err, new(*shards.DivergenceError)) {
			t.Errorf("the start has failed with %q, which does not wrap the error of the engine", err)
		}
	})
}

// A new node may copy for hours. It has no open files meanwhile, so removed files must not wait for it.
func TestDeletionWhileNewNodeCopies(t *testing.T) {
	c := newSerialCluster(t, 1)
	c.stop(1)
	routers, copying, resume := make(chan *router.Router, 1), make(chan struct{}, 1), make(chan struct{})
	c.startWith(1, Options{Router: func(r *router.Router) { routers <- r }}, nil)
	r := await(t, "the first node", routers)

	finishCopy := sync.OnceFunc(func() { close(resume) })
	defer finishCopy()
	c.startWith(c.join(), Options{}, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.MessageKey && a.Value.String() == "entering an epoch" { // the replica is about to start
			tasks.Poke(copying)
			<-resume
		}
		return a
	}})
	await(t, "the new replica", copying)

	ctx, cancel := context.WithTimeout(t.Context(), 2*nodeTimeout)
	defer cancel()
	encoded := namespace.Tmpfile{Parent: ids.RootIno, Mode: 0o100644}.Encode()
	call, err := r.Foreground().Submit(ctx, ids.Namespace, encoded, nil, router.SubmitOptions{})
	must(t, err)
	if result, err := call.Wait(ctx); err != nil || result.Kind != errs.OK {
		t.Fatalf("create a file without a name: %v, %v", result.Kind, err)
	}
	eventually(t, "the file is deleted", func() bool {
		names, found := r.Applied(index.NewScope(ctx), ids.Namespace), false
		namespace.Orphans(names, 0, func(ids.Ino, namespace.Orphan) bool { found = true; return false })
		must(t, names.Err())
		return !found
	})
	finishCopy()
	c.awaitSettled()
}
