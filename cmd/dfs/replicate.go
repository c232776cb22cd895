package main

import (
	"context"
	"errors"
	"log/slog"
	"net"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/lograte"
	"dfs/internal/node/config"
	"dfs/internal/service"
	"dfs/internal/streams"
	"dfs/internal/streams/socket"

	"github.com/spf13/cobra"
)

const replicateHelp = `Run one copy of an unmodified server, such as redis-server or memcached. Run the same command beside
each node that should have a copy. Clients connect to any copy, and see one server.

The cluster orders and stores all that clients send, and each copy executes it with the same clock and
the same random numbers. The server opens no port itself. Killing a server, a copy or a node loses no
acknowledged write. With --sync, neither does killing all of them, or a power failure.

When the log reaches --log-limit, the service closes its connections, stores a snapshot and restarts
from it. A copy that returns replays only the log since then. The copies compare their states, and one
that differs stops serving and rebuilds itself. dfs status lists the services and their copies.

To change the server or its arguments, stop all copies and start one with --replace. To remove a
service and its data, stop all copies and use --delete.`

type replicateFlags struct {
	service.Config
	skip   []int64
	delete bool
	discardFlags
}

func newReplicate(e *env) *cobra.Command {
	var r replicateFlags
	r.LogLimit, r.ClientBuffer = service.DefaultLogLimit, service.DefaultClientBuffer
	cmd := &cobra.Command{
		Use:   "replicate --name NAME --listen ADDRESS [flags] -- SERVER [ARGUMENT...]",
		Short: "Replicate an unmodified server, such as Redis or memcached",
		Long:  replicateHelp,
		Example: `  dfs replicate --data /var/lib/dfs --name cache --listen 127.0.0.1:6379 -- redis-server
  dfs replicate --name sessions --listen :11211 --sync -- memcached -m 1024
  dfs replicate --name cache --listen :6379 --replace -- redis-server --databases 32
  dfs replicate --name cache --delete`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r.Command = args
			if err := r.check("for example: " + firstExample(cmd)); err != nil {
				return err
			}
			return e.replicate(cmd.Context(), &r)
		},
	}
	f := cmd.Flags()
	f.SetInterspersed(false) // the flags after the server's name are its own
	f.StringVar(&r.Data, "data", "", "data directory of the node (default: the one mounted here)")
	f.StringVar(&r.Name, "name", "", "name of the service, the same for all its copies")
	f.StringVar(&r.Listen, "listen", "", "`address` on which this copy accepts clients, as HOST:PORT")
	f.BoolVar(&r.Sync, "sync", false, "reply only when the request is on the disks of all replicas")
	f.Var((*sizeFlag)(&r.LogLimit), "log-limit", "store a snapshot when the log has this size")
	f.Var((*sizeFlag)(&r.ClientBuffer), "client-buffer", "unread replies at which to close a client")
	f.DurationVar(&r.CheckInterval, "check-interval", service.DefaultCheckInterval,
		"least time between comparisons of the copies")
	f.DurationVar(&r.Timeout, "timeout", service.DefaultTimeout,
		"close clients that wait this long for a quorum or the server")
	f.DurationVar(&r.StepTimeout, "step-timeout", service.DefaultStepTimeout,
		"restart a server that is busy for this long")
	f.BoolVar(&r.Replace, "replace", false, "make this the command of the existing service")
	f.Int64SliceVar(&r.skip, "skip", nil, "never execute this `entry`, which kills the server")
	f.BoolVar(&r.Force, "force", false, "accept a replay that may differ from what clients have seen")
	f.BoolVar(&r.delete, "delete", false, "delete the service and its data, after asking")
	r.discardFlags.addTo(cmd)
	return cmd
}

func (r *replicateFlags) check(example string) error {
	switch _, _, badAddress := net.SplitHostPort(r.Listen); {
	case r.Name == "":
		return usageError(example, "dfs replicate needs --name")
	case streams.CheckName(r.Name) != nil:
		return usageError(example, "%v", streams.CheckName(r.Name))
	case r.delete && len(r.Command) > 0:
		return usageError("dfs replicate --name "+r.Name+" --delete", "--delete takes no server")
	case r.delete:
		return nil
	case r.yes || r.dryRun:
		return usageError(example, "--yes and --dry-run need --delete")
	case len(r.Command) == 0:
		return usageError(example, "dfs replicate needs the server's command, after --")
	case r.Listen == "":
		return usageError(example, "dfs replicate needs --listen")
	case badAddress != nil:
		return usageError(example, "--listen %q is not of the form HOST:PORT", r.Listen)
	}
	if err := r.Validate(); err != nil {
		return usageError("dfs replicate --help", "%v", err)
	}
	return nil
}

func (e *env) replicate(ctx context.Context, r *replicateFlags) (err error) {
	if r.Data == "" {
		if r.Data, err = await(ctx, e, guessNode("."), defaultNode); err != nil {
			return err
		}
	}
	// Later the copy waits for its node, but at the start a missing one is more likely a mistake.
	if _, err := control.GetStatus(ctx, r.Data); err != nil {
		return err
	}
	r.Dial = socket.Dialer(r.Data)
	if r.delete {
		effect := func() (string, error) { return "would delete service " + r.Name + " and all its data\n", nil }
		if ok, err := e.approve(ctx, r.discardFlags, false, effect); !ok {
			return err
		}
		_, err := await(ctx, e, r.Data, func() (any, error) { return nil, service.Delete(ctx, r.Dial, r.Data, r.Name) })
		if err == nil {
			e.say("deleted service %s", r.Name)
		}
		return err
	}
	for _, entry := range r.skip {
		r.Skip = append(r.Skip, hlc.Timestamp(entry))
	}
	starting, started := context.WithCancel(ctx)
	defer started()
	go e.explain(starting, r.Data)
	r.Logger, r.ServerLog = lograte.Limit(slog.New(slog.NewTextHandler(e.stderr, nil))), e.stderr
	r.Serving = func(address string) {
		started()
		e.say("service %s serves on %s", r.Name, address)
		if err := notify("READY=1"); err != nil {
			e.say("%v", err)
		}
	}
	outliveTerminal()
	if err = service.Run(ctx, r.Config); errors.As(err, new(service.StartError)) {
		return refused{err}
	}
	return err
}

// sizeFlag is a number of bytes, written as in the configuration file.
type sizeFlag config.Size

func (s *sizeFlag) Set(text string) error { return (*config.Size)(s).UnmarshalText([]byte(text)) }
func (s *sizeFlag) Type() string          { return "size" }
func (s *sizeFlag) String() string        { return config.Size(*s).String() }
