package member

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/kubernetes/kubeapi"
)

// period is the pause between two looks at the ConfigMap, and at the status of the node.
var period = time.Second

// recheckPeriods is how many periods pass before a request to another party is repeated.
const recheckPeriods = 5

// A Pod is one member of the StatefulSet.
type Pod struct {
	Data    string // the data directory, on the pod's own volume
	Listen  string // HOST:PORT to listen on
	Address string // HOST:PORT at which the others reach it; it must outlive the pod
	Zone    string // the failure domain of its machine, or ""
	Config  string // the directory of the ConfigMap; see the package's documentation
	// Settings has keys of node.toml. They are not in the ConfigMap, so that a mistake in them stops only the
	// first pod of a rollout.
	Settings string
	Secret   string // the text that all pods share; it is as powerful as a node's keys

	API       *kubeapi.Client
	Published string // the name of the Secret that gets the driver's token
	Program   string // the version of the binary
	Logger    func(slog.Level) *slog.Logger
}

// Run creates the pod's node if its volume has none, and runs it until ctx ends. While the cluster
// cannot admit it, or after it has left, Run waits and logs why.
func (p Pod) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		plan, err := p.readPlan()
		if err != nil {
			return err
		}
		joined := datadir.IsDataDir(p.Data)
		step, cancel := context.WithCancel(ctx)
		go tasks.Every(step, period, func() {
			now, err := p.readPlan()
			if err == nil && (now.held != plan.held || !joined && !slices.Equal(now.addresses, plan.addresses)) {
				cancel()
			}
		})
		switch {
		case plan.held:
			p.Logger(slog.LevelInfo).Warn("the node does not run while this pod is listed in nodes.hold")
			<-step.Done()
		case joined:
			err = p.serve(step, plan)
		default:
			err = p.enter(step, plan)
		}
		if errors.As(err, new(datadir.NotMemberError)) { // an exit would also kill dfs node leave
			p.Logger(slog.LevelInfo).Warn("lower nodes.count, or delete this pod and its claim to let it join as a new node",
				"reason", err)
			<-step.Done()
			err = nil
		}
		interrupted := step.Err() != nil
		if cancel(); err != nil && (!interrupted || joined && !errors.Is(err, errs.Interrupted)) {
			return err
		}
	}
	return nil
}

// A plan is what the ConfigMap asks of a pod.
type plan struct {
	addresses []string
	held      bool
	settings  config.Config
}

func (p Pod) readPlan() (plan, error) {
	addresses, err1 := os.ReadFile(filepath.Join(p.Config, "addresses"))
	hold, err2 := os.ReadFile(filepath.Join(p.Config, "hold"))
	if err := errors.Join(err1, err2); err != nil {
		return plan{}, errs.Wrap(errs.IO, err, "read the ConfigMap")
	}
	c, err := config.Parse([]byte(p.Settings))
	c.Data = p.Data
	c.Listen = p.Listen
	c.Advertise = p.Address
	c.Zone = p.Zone
	if err == nil {
		err = c.WithDefaults().Validate()
	}
	if err != nil {
		return plan{}, hint.Add(errs.Wrap(errs.Invalid, err, "settings"),
			"correct nodes.settings with helm upgrade; --set nodes.settings.KEY=null removes a key")
	}
	return plan{strings.Fields(string(addresses)), slices.Contains(strings.Fields(string(hold)), p.Address), c}, nil
}

func (p Pod) list(plan plan) (*membership.List, error) {
	list, err := membership.NewList(plan.addresses, p.Secret)
	if err == nil {
		list.Elastic, list.MayFound = true, p.mayFound
	}
	return list, err
}

// enter founds or joins the cluster.
func (p Pod) enter(ctx context.Context, plan plan) error {
	list, err := p.list(plan)
	if err != nil {
		return err
	}
	if err := list.Check(plan.settings); err != nil {
		return hint.Add(err, "add nodes with helm upgrade --set nodes.count=N, and not with kubectl scale")
	}
	log := p.Logger(slog.LevelInfo)
	for {
		_, err := list.Enter(ctx, plan.settings, log)
		if errs.KindOf(err) != errs.Invalid {
			return err
		}
		// A new ConfigMap reaches the pods at different times.
		if log.Warn("this pod has no node yet", "reason", err); !tasks.Sleep(ctx, recheckPeriods*period) {
			return err
		}
	}
}

// serve runs the node of the data directory.
func (p Pod) serve(ctx context.Context, plan plan) error {
	list, err := p.list(plan)
	if err != nil {
		return err
	}
	id, err := datadir.ReadIdentity(p.Data)
	if err != nil {
		return err
	}
	c := plan.settings
	c.Cluster, c.ID, c.Shards, c.Replicas = id.Cluster, id.Node, 0, 0 // these were settled when it was founded

	var publishing sync.WaitGroup
	defer publishing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	publishing.Go(func() { p.publish(ctx, list) })
	publishing.Go(func() { p.publishFormat(ctx) })

	return node.Run(ctx, c, node.Options{Program: p.Program, List: list, Logger: p.Logger})
}
