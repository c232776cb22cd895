package client

import (
	"context"
	"os"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/fsstore"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/rpc"
)

// handler returns the handler of the control socket, where a client offers only its status and a
// shutdown.
func (p *process) handler() rpc.Handler {
	mux := rpc.Mux{}
	control.Describe.Handle(mux, func(context.Context, rpc.None) (*control.Status, error) { return p.status(), nil })
	control.Stop.Handle(mux, func(context.Context, rpc.None) (none rpc.None, _ error) {
		p.stop()
		return none, nil
	})
	return func(ctx context.Context, req rpc.Request) (any, error) {
		if mux[req.Method] == nil {
			err := errs.New(errs.NotSupported, "%s is a client mount, and this command needs a node", p.cfg.Mount)
			return nil, hint.Add(err, "run it on a node of the cluster")
		}
		return mux.Serve(ctx, req)
	}
}

func (p *process) setPhase(phase control.Phase) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.phase = phase
}

func (p *process) setSession(s *session, store *fsstore.Store, grant clientlink.Grant) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.session, p.store, p.grant, p.phase, p.waiting = s, store, grant, control.Starting, nil
}

func (p *process) status() *control.Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	state := &p.data.State
	st := &control.Status{
		Cluster: state.Cluster, Phase: p.phase, PID: os.Getpid(), Program: p.opts.Program,
		Incarnation: state.Incarnation, Started: p.started, Now: p.clock.Time(), Mount: p.cfg.Mount, Data: p.cfg.Data,
		Clock: p.clock.Status(), Links: control.LinksTLS, Consistency: p.cfg.Consistency,
		Members: []control.Member{}, Nodes: []control.Node{}, Subgroups: []control.Subgroup{},
		Groups: []control.Group{},
		Client: &control.Client{
			Number: state.Client.ClientNumber(), State: control.ClientUnmounted,
			ReadOnly: p.cfg.ReadOnly || p.grant.ReadOnly, Path: p.grant.Path,
		},
	}
	if state.Authority == (identity.Fingerprint{}) {
		st.Links = control.LinksPlain
	}
	why := p.waiting
	if s := p.session; s != nil {
		st.Leases = p.store.LeaseStats()
		st.Client.State, st.Client.Name = control.ClientMounted, s.dialer.Hello.Name
		if st.Client.Home, why = s.currentHome(); why != nil && st.Phase == control.Serving {
			st.Phase = control.Waiting
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, n := range s.cluster.Load().Nodes {
			st.Nodes = append(st.Nodes, control.Node{Node: n.Node, Address: n.Addr, Connected: s.links[n.Node] != nil})
		}
	}
	if why != nil {
		st.Reason = why.Error()
	}
	return st
}

// overview asks the home to describe the cluster. Without a home it returns the little that the
// client knows.
func (p *process) overview(ctx context.Context) (*control.Overview, error) {
	st := p.status()
	p.mu.Lock()
	s := p.session
	p.mu.Unlock()
	if s == nil || st.Phase != control.Serving {
		return st.Overview(), nil
	}
	return s.overview(ctx)
}

// overview implements fusefs.Config.Overview by asking the home.
func (s *session) overview(ctx context.Context) (*control.Overview, error) {
	return mountcall.Overview.Method.Call(ctx, s.toHome, rpc.None{})
}
