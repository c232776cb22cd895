package mounter

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"syscall"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/client"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/rpc"
)

// An upgrade is the live upgrade of each client, with one execve(2) for all of them. Every client pauses, and waits
// at a barrier with its state. If one does not arrive, the others continue with the old program.

const (
	// upgradeVariable passes the states across execve(2), as a JSON object with a text for each client.
	upgradeVariable = "DFS_MOUNTER_UPGRADE"
	// maxPause bounds the wait at the barrier. It is well within the grace after which clients may lose their locks.
	maxPause = 5 * time.Second
	// drain tells the operator how to restart a mounter.
	drain = "drain the machine"
)

// A barrier collects the states of the clients.
type barrier struct {
	next     mount.Fingerprint // of the program that takes over
	arrivals chan arrival
	failed   chan struct{} // closed if the process goes on
}

type arrival struct {
	name  string
	state *mount.Upgrade
}

// reload returns a client's part of an upgrade.
func (s *server) reload(name string) *mount.Reload {
	current := func() (*barrier, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.upgrading == nil {
			return nil, hint.Add(errs.New(errs.NotSupported, "this client is upgraded with the Kubernetes driver"),
				"upgrade the chart")
		}
		return s.upgrading, nil
	}
	return &mount.Reload{
		Check: func(context.Context) (handover int, _ error) {
			b, err := current()
			if err != nil {
				return 0, err
			}
			return client.UpgradeFingerprint(s.state.Data(name)).CheckTakeover(b.next, drain)
		},
		Exec: func(state *mount.Upgrade) error {
			if b, err := current(); err == nil {
				select {
				case b.arrivals <- arrival{name, state}:
					<-b.failed
				case <-b.failed:
				}
			}
			return errs.New(errs.Unavailable, "the mounter has given up the upgrade")
		},
	}
}

// upgrade executes the program in the shared directory. It returns nil if that is running already.
func (s *server) upgrade(ctx context.Context) error {
	program := s.state.file(programName)
	installed, err := os.Stat(program)
	if running, _ := os.Stat("/proc/self/exe"); err != nil || os.SameFile(installed, running) {
		return err
	}
	theirs, err := exec.CommandContext(ctx, program, "mounter", "--fingerprint").Output()
	if err != nil {
		return errs.Wrap(errs.IO, err, "run %s", program)
	}
	next := mount.DecodeFingerprint(theirs)
	for _, c := range s.all() { // before any client pauses
		if _, err := client.UpgradeFingerprint(s.state.Data(c.Name)).CheckTakeover(next, drain); err != nil {
			return err
		}
	}
	if !s.changing.TryLock() {
		return errs.New(errs.Busy, "a volume is being mounted or unmounted")
	}
	defer s.changing.Unlock()
	b := &barrier{next, make(chan arrival), make(chan struct{})}
	s.setBarrier(b)
	defer close(b.failed)
	defer s.setBarrier(nil)
	states, err := s.pauseAll(ctx, b)
	if err != nil {
		return err
	}
	texts := map[string]string{}
	for name, state := range states {
		text, undo, err := state.Pass()
		if err != nil {
			return err
		}
		defer undo()
		texts[name] = text
	}
	value, _ := json.Marshal(texts) // it has only strings
	err = syscall.Exec(program, os.Args, append(os.Environ(), upgradeVariable+"="+string(value)))
	return errs.Wrap(errs.IO, err, "execute %s", program)
}

func (s *server) setBarrier(b *barrier) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.upgrading = b
}

// pauseAll returns the state of every client, once all wait at the barrier.
func (s *server) pauseAll(ctx context.Context, b *barrier) (map[string]*mount.Upgrade, error) {
	ctx, cancel := context.WithTimeout(ctx, maxPause)
	defer cancel()
	clients := s.all()
	refusals := make(chan error, len(clients))
	for _, c := range clients {
		go func() {
			if _, err := control.Reload.Call(ctx, s.state.Data(c.Name), rpc.None{}); err != nil && ctx.Err() == nil {
				refusals <- errs.Wrap(errs.Unavailable, err, "pause %s", c.Name)
			}
		}()
	}
	states := map[string]*mount.Upgrade{}
	for len(states) < len(clients) {
		select {
		case a := <-b.arrivals:
			states[a.name] = a.state
		case err := <-refusals:
			return nil, err
		case <-ctx.Done():
			return nil, errs.New(errs.Unavailable, "only %d of %d mounts have paused in time", len(states), len(clients))
		}
	}
	return states, nil
}

// inheritUpgrades returns the states that the previous program has passed, by the name of their client.
func inheritUpgrades() (map[string]*mount.Upgrade, error) {
	value, ok := os.LookupEnv(upgradeVariable)
	if !ok {
		return nil, nil
	}
	_ = os.Unsetenv(upgradeVariable) // cannot fail for a valid name
	var texts map[string]string
	if err := json.Unmarshal([]byte(value), &texts); err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "decode the upgrade state")
	}
	states := map[string]*mount.Upgrade{}
	for name, text := range texts {
		state, err := mount.Inherit(text)
		if err != nil {
			return nil, err // the keeper then passes the mounts, without their open files
		}
		states[name] = state
	}
	return states, nil
}
