package main

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"dfs/internal/control"
	"dfs/internal/devcluster"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/node"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func newNodeReload(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "reload",
		Short: "Replace the program of a running node, while its mount stays",
		Long: `Have the running node of this machine go on with the program that now lies where it was started from, and with the configuration as it
is now. Programs at the mount see a pause, of a second or so: they keep open files, working directories and locks. This is how to upgrade.

If the new program or its configuration cannot take over, the node goes on as it was, and this command says why. Listening addresses, and what has to do
with the mount itself, such as allow_other, change only by a restart.`,
		Example: `  dfs node reload
  dfs node reload --data /var/lib/dfs`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			ctx := cmd.Context()
			if data == "" {
				if data, err = await(ctx, e, nodeNear("."), nodeHere); err != nil {
					return err
				}
			}
			before, err := control.GetStatus(ctx, data)
			if err != nil {
				return err
			}
			if _, err := e.askNode(ctx, data, control.Request{Command: control.CommandReload}); err != nil {
				return err
			}
			now, err := e.nextLife(ctx, data, before)
			if err != nil {
				return err
			}
			e.say("node %d goes on with program %s", now.Node, now.Program)
			if now.Phase != control.Serving {
				e.say("programs there wait: %s", now.Reason)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	return cmd
}

const (
	lifeLook = 20 * time.Millisecond // how often it is asked whether a node is back
	lifeWait = time.Minute           // for so long the others are waited for: whoever installs packages does not wait for a majority for ever
)

// nextLife waits until a node serves again that is being replaced, or until it is back and has waited for others for long. It returns its status.
func (e *env) nextLife(ctx context.Context, data string, before *control.Status) (*control.Status, error) {
	look := time.NewTicker(lifeLook)
	defer look.Stop()
	for began := time.Now(); ; {
		now, err := control.GetStatus(ctx, data)
		if err == nil && now.Incarnation != before.Incarnation {
			late := now.Phase == control.Waiting && time.Since(began) > lifeWait
			if now.Phase == control.Serving || late {
				return now, nil
			}
		}
		if err != nil && errors.Is(syscall.Kill(before.PID, 0), syscall.ESRCH) {
			err := errs.New(errs.Unavailable, "the new program has ended, and the mount with it")
			return nil, hint.Add(err, "its log says why: journalctl -u dfs")
		}
		select {
		case <-look.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

const (
	// successionFlag asks a program what it could take over, if it were started with these arguments.
	successionFlag = "succession"
	// estateVariable is in the environment of a program that takes over.
	estateVariable = "DFS_ESTATE"
)

func (e *env) registerSuccession(set *pflag.FlagSet) {
	set.BoolVar(&e.succession, successionFlag, false, "print what this program could take over, and end")
	if err := set.MarkHidden(successionFlag); err != nil {
		panic(err) // it was just made
	}
}

// reload is how a node with a configuration is replaced, until ctx ends.
func (e *env) reload(ctx context.Context, c node.Config) *node.Reload {
	return &node.Reload{
		Check: func(ctx context.Context) error {
			path, err := program()
			if err != nil {
				return err
			}
			cmd := exec.CommandContext(ctx, path)
			cmd.Args = append(slices.Clone(os.Args), "--"+successionFlag)
			var talk bytes.Buffer
			cmd.Stderr = &talk
			says, err := cmd.Output()
			if err != nil {
				why, _, _ := strings.Cut(strings.TrimPrefix(talk.String(), devcluster.ErrorPrefix), "\n")
				return errs.New(errs.NotSupported, "%s cannot take over: %v: %s", path, err, why)
			}
			return node.CheckSuccession(c, string(says))
		},
		Exec: func(estate *node.Estate) error {
			path, err := program()
			if err != nil {
				return err
			}
			text, undo, err := estate.Pass()
			if err != nil {
				return err
			}
			defer undo()
			if err := notify("RELOADING=1"); err != nil {
				e.say("%v", err)
			}
			if err := ctx.Err(); err != nil { // the new program would not know that it is to end
				return err
			}
			return errs.Wrap(errs.IO, syscall.Exec(path, os.Args, append(os.Environ(), estateVariable+"="+text)), "execute %s", path)
		},
	}
}

// lookAway keeps a program that is to take over a mount from waiting for itself: package os asks what $PWD leads to, which is the mount if
// the node was started from there.
func lookAway() {
	if _, ok := os.LookupEnv(estateVariable); ok {
		_ = os.Unsetenv("PWD") // it fails for no such name
	}
}

// inherit returns what another program has left for this one, if there was one.
func inherit() (*node.Estate, error) {
	text, ok := os.LookupEnv(estateVariable)
	if !ok {
		return nil, nil
	}
	if err := os.Unsetenv(estateVariable); err != nil {
		return nil, errs.Wrap(errs.IO, err, "change the environment")
	}
	return node.Inherit(text)
}
