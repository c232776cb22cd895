package node

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"dfs/fusefs"
	"dfs/internal/client"
	"dfs/internal/leaf/errs"
)

// A parkedMount keeps the mount while the replica of the root group is repaired, which may take several
// incarnations. The first that enters a view takes the mount back.
//
// If the node has peers, a stand-in serves the mount meanwhile, as a client of theirs. Until that is
// connected, and without one, the calls of applications wait.
type parkedMount struct {
	log *slog.Logger

	stopStandIn context.CancelFunc // nil unless startStandIn was called
	// independent is set if nothing that the mount has seen depends on the node's own log.
	independent atomic.Bool
	stopped     chan struct{} // until it is closed, runStandIn owns the fields below

	// At most one of held and server is set. Neither is if there is no mount.
	held      *fusefs.Handover
	server    *fusefs.Server
	standIn   *client.StandIn // of server
	config    fusefs.Config   // of server
	unmounted bool            // by the user
}

// errUnmounted says that the user has removed a parked mount.
var errUnmounted = errors.New("the filesystem was unmounted")

// park moves the mount of s, if there is one, to a parkedMount. The mount's Store has stopped.
func (s *UpgradeState) park(soft time.Duration, log *slog.Logger) error {
	s.parked = &parkedMount{log: log, held: s.mount}
	if s.mount = nil; s.parked.held == nil {
		return nil
	}
	s.parked.held.Suspended = true
	return s.parked.held.Hold(soft)
}

// standInConfig describes the stand-in for the mount of an incarnation that has ended.
type standInConfig struct {
	node  client.Node
	mount fusefs.Config
}

// newStandInConfig returns nil if the node has no mount or no peers, or if the files are in other groups.
// hasSeen says that the mount of this incarnation lives on.
func (n *instance) newStandInConfig(hasSeen bool) *standInConfig {
	if n.cfg.Mount == "" || n.alone() || n.served && !n.store.Local() {
		return nil
	}
	c := &standInConfig{mount: n.mounter.mountConfig(), node: client.Node{
		ID: n.cfg.ID, Cluster: n.cfg.Cluster, Authority: n.members.Authority(),
		Peers: slices.Collect(maps.Values(n.roster.Others())), Soft: time.Duration(n.cfg.Soft),
		Clock: n.clock, Logger: n.log,
	}}
	c.node.Key, c.node.Certificate = n.members.Proof()
	if hasSeen {
		c.node.Seen = n.engine.Progress().Visible
	}
	// A new mount belongs to the next incarnation, because the peers may fence this one.
	c.mount.StandIn = &fusefs.StandIn{Node: n.cfg.ID, Incarnation: n.data.Incarnation + 1, Soft: c.node.Soft}
	return c
}

// withStandIn connects a stand-in for the parked mount of s in the background, unless c is nil or the
// mount holds locks. s may be nil, because the mount has not survived or the node had not mounted yet.
// The stand-in then makes a new one.
func (s *UpgradeState) withStandIn(c *standInConfig) *UpgradeState {
	if c == nil {
		return s
	}
	if s == nil {
		s = &UpgradeState{incarnation: c.mount.StandIn.Incarnation, parked: &parkedMount{log: c.node.Logger}}
	}
	if p := s.parked; p != nil && (p.held == nil || !p.held.Locked) {
		c.mount.StandIn.Incarnation = s.incarnation
		p.startStandIn(c)
	}
	return s
}

func (p *parkedMount) startStandIn(c *standInConfig) {
	var ctx context.Context
	ctx, p.stopStandIn = context.WithCancel(context.Background())
	p.stopped = make(chan struct{})
	p.independent.Store(p.held == nil)
	go func() {
		defer close(p.stopped)
		if err := p.runStandIn(ctx, c); err != nil && ctx.Err() == nil {
			p.log.Warn("the mount cannot use the other nodes during the repair", "reason", err)
		}
	}()
}

// runStandIn connects and watches the stand-in. That keeps serving after ctx has ended.
func (p *parkedMount) runStandIn(ctx context.Context, c *standInConfig) (err error) {
	if p.standIn, err = client.DialStandIn(ctx, c.node); err != nil {
		if errors.Is(err, errs.Fenced) && p.held != nil { // fsync must not succeed for writes that are lost
			p.log.Warn("aborting the mount; applications must reopen their files", "mount", c.mount.MountPoint)
			p.held.Close()
			p.held = nil
		}
		return err
	}
	p.independent.Store(true)
	p.config = p.standIn.Serve(c.mount)
	if h := p.held; h == nil {
		p.server, err = fusefs.Mount(p.config)
	} else {
		p.held = nil
		if p.server, err = fusefs.TakeOver(p.config, *h); err == nil {
			p.server.Continue()
		}
	}
	if err != nil {
		p.standIn.Close()
		return err
	}
	p.log.Info("the mount uses the other nodes during the repair", "mount", p.config.MountPoint)
	select {
	case <-ctx.Done():
		return nil
	case <-p.server.Done():
	case <-p.standIn.Context().Done():
	}
	return p.dropIfEnded()
}

// dropIfEnded forgets the stand-in's mount if that is over, and returns the reason.
func (p *parkedMount) dropIfEnded() error {
	select {
	case <-p.server.Done():
		p.standIn.Close()
		err := p.server.Wait()
		p.server, p.unmounted = nil, err == nil
		return err
	case <-p.standIn.Context().Done():
		p.standIn.Close()
		p.log.Warn("aborting the mount; applications must reopen their files", "mount", p.config.MountPoint)
		if p.server.Abort() != nil { // only root may
			_ = p.server.Unmount(true)
		}
		p.server = nil
		return errors.Join(context.Cause(p.standIn.Context()), fusefs.Cover(p.config))
	default:
		return nil
	}
}

// endStandIn makes the stand-in give up the mount, after all its operations are durable. It fails with
// errs.Unavailable if they are not in time, and the stand-in then continues. If ctx ends, the stand-in
// stops and aborts the mount.
func (p *parkedMount) endStandIn(ctx context.Context) error {
	if p.stopStandIn != nil {
		p.stopStandIn()
		<-p.stopped
	}
	if p.server == nil {
		return nil
	}
	defer context.AfterFunc(ctx, p.standIn.Close)() // nothing else ends a read of a group that is down
	pausing, cancel := context.WithTimeout(ctx, pauseTimeout)
	defer cancel()
	if err := p.server.Pause(pausing); err != nil {
		if ctx.Err() != nil {
			p.standIn.Close()
		}
		if _ = p.dropIfEnded(); p.server == nil {
			return nil
		}
		return errs.Wrap(errs.Unavailable, err, "pause the stand-in")
	}
	p.standIn.Close()
	h, err := p.server.HandOver()
	if p.server = nil; err != nil {
		return errs.Wrap(errs.IO, err, "take the mount from the stand-in")
	}
	p.held = &h
	return nil
}

// take returns the mount, or nil if there is none. It fails like endStandIn, or with errUnmounted.
func (p *parkedMount) take(ctx context.Context) (h *fusefs.Handover, err error) {
	if err = p.endStandIn(ctx); err == nil && p.unmounted {
		err = errUnmounted
	}
	h, p.held = p.held, nil
	return h, err
}

// close ends the mount, and leaves a dead one in its place.
func (p *parkedMount) close() {
	ctx, cancel := context.WithTimeout(context.Background(), pauseTimeout)
	defer cancel()
	if h, _ := p.take(ctx); h != nil {
		h.Close()
	}
	if p.server != nil {
		p.standIn.Close()
		_ = p.dropIfEnded()
	}
}
