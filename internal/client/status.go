package client

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/api/mountcall"
	"dfs/internal/client/dial"
	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/state"
	"dfs/internal/host/diagnostics"
	"dfs/internal/host/memlimit"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

// handler returns the handler of the control socket, where a client offers only the commands for
// its own process.
func (p *process) handler() rpc.Handler {
	mux := rpc.Mux{}
	status := func(ctx context.Context) (*control.Status, error) {
		st, _ := p.assess(ctx)
		return st, nil
	}
	control.Describe.Handle(mux, func(ctx context.Context, _ rpc.None) (*control.Status, error) { return status(ctx) })
	control.Diagnose.Handle(mux, func(ctx context.Context, req control.DiagnosisRequest) (control.Diagnosis, error) {
		p.mu.Lock()
		self := diagnostics.Process{Config: p.cfg.Config, Status: status, Log: p.recent}
		p.mu.Unlock()
		return self.Diagnose(ctx, req)
	})
	control.Stop.Handle(mux, func(context.Context, rpc.None) (none rpc.None, _ error) {
		p.stop()
		return none, nil
	})
	control.Reload.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		return none, p.requestRestart(ctx, nil)
	})
	control.Remount.Handle(mux, func(ctx context.Context, options string) (none rpc.None, _ error) {
		return none, p.requestRestart(ctx, &options)
	})
	control.Sync.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		p.mu.Lock()
		store := p.store
		p.mu.Unlock()
		if store == nil {
			return none, nil
		}
		return none, store.Sync(ctx)
	})
	path := p.cfg.Mount
	return func(ctx context.Context, req rpc.Request) (any, error) {
		if mux[req.Method] == nil {
			err := errs.New(errs.NotSupported, "%s is a client mount, and this command needs a node", path)
			return nil, hint.Add(err, "run it on a node of the cluster")
		}
		return mux.Serve(ctx, req)
	}
}

func (p *process) setPhase(phase control.Phase) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.setPhaseLocked(phase)
}

func (p *process) setPhaseLocked(phase control.Phase) {
	if p.phase != phase {
		p.phase = phase
		p.since = p.clock.Time()
	}
}

func (p *process) setWaiting(why error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = why
	p.setPhaseLocked(control.Waiting)
}

func (p *process) setSession(s *session, store *fsstore.Store, grant clientlink.Grant) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.session = s
	p.store = store
	p.grant = grant
	p.waiting = nil
	p.setPhaseLocked(control.Starting)
}

func (p *process) status() *control.Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	state := &p.data.State
	st := &control.Status{
		Cluster: state.Cluster, Phase: p.phase, PhaseSince: p.since, PID: os.Getpid(), Program: p.opts.Program,
		Build: dataformat.Self(), Incarnation: state.Incarnation, Started: p.started, Now: p.clock.Time(),
		Mount: p.cfg.Mount, Data: p.cfg.Data, Clock: p.clock.Status(), Links: control.LinksTLS,
		Limits: p.host.Stats().Limits, Memory: memlimit.Usage(),
		Members: []control.Member{}, Nodes: []control.Node{}, Subgroups: []control.Subgroup{},
		Groups: []control.Group{},
		Client: &control.Client{
			Number: state.Client.ClientNumber(), State: control.ClientUnmounted,
			ReadOnly: p.cfg.Flags.Has(unix.MS_RDONLY) || state.ReadOnly, Path: p.grant.Path,
		},
	}
	why := p.waiting
	if s := p.session; s != nil {
		st.Leases = p.store.LeaseStats()
		st.Losses = p.store.LossStats()
		st.Client.State = control.ClientMounted
		st.Client.Name = s.dialer.Hello.Name
		st.Client.Home, why = s.currentHome()
		s.mu.Lock()
		defer s.mu.Unlock()
		if why != nil && st.Phase == control.Serving {
			st.Phase = control.Waiting
			st.PhaseSince = st.Now.Add(-time.Since(s.homeLost))
		}
		for _, n := range s.cluster.Load().Nodes {
			st.Nodes = append(st.Nodes, control.Node{Node: n.Node, Address: n.Addr, Connected: s.links[n.Node] != nil})
		}
	}
	if why != nil {
		st.Reason = why.Error()
		st.OtherCluster = errors.Is(why, identity.ErrOtherAuthority)
	}
	return st
}

// homeTimeout is how long the status waits for the home. It is less than control.Timeout.
const homeTimeout = 4 * time.Second

// assess returns the client's status with its verdict, and the overview of its home unless it has none.
func (p *process) assess(ctx context.Context) (*control.Status, *control.Overview) {
	ctx, cancel := context.WithTimeout(ctx, homeTimeout)
	defer cancel()
	installed := p.opts.Reload.Examine(ctx)
	for {
		st := p.status()
		st.Installed = installed
		p.mu.Lock()
		s := p.session
		store := p.store
		p.mu.Unlock()
		if s != nil && st.Phase == control.Serving {
			home, err := s.overview(ctx)
			if err == nil {
				addHome(st, home, store.GroupOutages())
				return st, home
			}
			st.Phase = control.Waiting
			st.PhaseSince = time.Time{}
			st.Reason = "its home node does not answer"
		}
		// A client that has just lost its home usually finds another at once.
		moving := s != nil && st.Phase == control.Waiting &&
			(st.PhaseSince.IsZero() || st.Now.Sub(st.PhaseSince) < time.Second)
		if !moving || !tasks.Sleep(ctx, dial.MinBackoff) {
			st.Health = health.AssessClient(st, nil, nil)
			return st, nil
		}
	}
}

// addHome completes a client's status with the overview of its home. outages says for how long the
// client has been waiting for groups.
func addHome(st *control.Status, home *control.Overview, outages map[ids.Group]time.Duration) {
	unreachable := map[ids.Group]time.Time{}
	for g, outage := range outages {
		if outage > state.DownAfter {
			unreachable[g] = st.Now.Add(-outage)
		}
	}
	st.Upgrade = home.Upgrade
	st.Health = health.AssessClient(st, home, unreachable)
	for i, n := range st.Nodes {
		if j := slices.IndexFunc(home.Nodes, func(h control.Node) bool { return h.Node == n.Node }); j >= 0 {
			st.Nodes[i].Host = home.Nodes[j].Host
			st.Nodes[i].InView = home.Nodes[j].InView
		}
	}
}

// overview describes the cluster as the home sees it, with the client's verdict. Without a home it returns
// the little that the client knows.
func (p *process) overview(ctx context.Context) (*control.Overview, error) {
	st, home := p.assess(ctx)
	if home == nil {
		return st.Overview(), nil
	}
	home.Health = st.Overview().Health
	home.Losses = st.Losses
	return home, nil
}

// overview asks the home to describe the cluster.
func (s *session) overview(ctx context.Context) (*control.Overview, error) {
	return mountcall.Overview.Method.Call(ctx, s.toHome, rpc.None{})
}
