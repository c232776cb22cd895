// Command dfs runs, administers and inspects the nodes of a replicated, versioned filesystem.
//
// Each command has its own file. run.go holds error reporting and the exit codes.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"dfs/internal/backup/store"
	"dfs/internal/linux/watchdog"
)

func main() {
	if os.Args[0] == watchdog.Name {
		if err := watchdog.Main(os.Args[1:]); err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", watchdog.Name, err)
			os.Exit(1)
		}
		return
	}
	if os.Args[0] == store.HelperName {
		if err := store.HelperMain(os.Args[1:], watchdog.LeaveService); err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", store.HelperName, err)
			os.Exit(1)
		}
		return
	}
	unsetPWDAfterReload()
	ctx, stop := signal.NotifyContext(context.Background(), watchdog.StopSignals()...)
	// The first signal starts a clean shutdown, and a second SIGINT or SIGTERM kills the process. A
	// hang-up does not count, because a session manager follows it with SIGTERM.
	interrupted, reset := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(interrupted, func() {
		stop()
		reset()
	})
	if helper := helpers[filepath.Base(os.Args[0])]; helper != nil {
		os.Exit(helper(ctx, os.Args[1:]))
	}
	os.Exit(run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// outliveTerminal lets a server finish its shutdown after its terminal or pipeline has gone. A
// closed terminal often sends SIGHUP twice, and Ctrl-C ends the tee(1) that reads the log, which
// makes the next line raise SIGPIPE. Either would kill a mount before it has applied its queue.
func outliveTerminal() {
	discarded := make(chan os.Signal, 1) // unlike signal.Ignore, this is not inherited by children
	signal.Notify(discarded, syscall.SIGPIPE)
	if !signal.Ignored(syscall.SIGHUP) {
		signal.Notify(discarded, syscall.SIGHUP)
	}
}
