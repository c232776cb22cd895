package bench

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"sync/atomic"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/membership"
	"dfs/replicated"
)

// A register is the object of the Objects benchmark. It keeps the last message.
type register struct{ Last []byte }

// executed counts the updates that this process has executed.
var executed atomic.Uint64

var (
	registers = replicated.NewType[register]("bench.register")
	set       = replicated.NewUpdate(registers, "set", func(r *register, _ replicated.Stamp, b []byte) (struct{}, error) {
		r.Last = b
		executed.Add(1)
		return struct{}{}, nil
	})
)

// An objectHost is a worker's embedded node, and the object that it hosts.
type objectHost struct {
	rank ids.Rank
	node *replicated.Node
	load Load

	register *replicated.Object[register]
	table    *replicated.Object[table]
}

func memberDir(parent string, rank ids.Rank) string {
	return filepath.Join(parent, fmt.Sprint("member", rank+1))
}

// startObjectHost executes the node command. The node listens on a loopback address.
func startObjectHost(ctx context.Context, o command, listen string) (_ *objectHost, err error) {
	// Peers that dial a name use TCP, as between machines. With the address they would use a Unix socket.
	_, port, _ := net.SplitHostPort(listen)
	c := replicated.Config{
		Dir: memberDir(o.Dir, o.Rank), Listen: listen, Advertise: net.JoinHostPort("localhost", port), Token: o.Token,
		Fabric: config.FabricTCP,
	}
	if o.Token == "" { // as with dfs init, which can turn TLS off
		first := config.Config{Data: c.Dir, Listen: c.Listen, Advertise: c.Advertise, Insecure: o.Fabric != "tls"}
		if _, err := membership.Init(first); err != nil {
			return nil, err
		}
	}
	h := &objectHost{rank: o.Rank}
	if h.node, err = replicated.Start(ctx, c); err != nil {
		return nil, err
	}
	return h, nil
}

// open opens the object of a case, and waits until all workers host it. A load without a window is
// that of Puts.
func (h *objectHost) open(ctx context.Context, load Load) (err error) {
	complete, signal := context.WithCancel(ctx)
	defer signal()
	options := replicated.Options{Replicas: load.Members, Volatile: !load.Sync, OnView: func(v replicated.View) {
		if len(v.Shards[0]) == load.Members {
			signal()
		}
	}}
	h.load = load
	if load.Window == 0 {
		h.table, err = replicated.Open(ctx, h.node, tables, "bench", options)
	} else {
		h.register, err = replicated.Open(ctx, h.node, registers, "bench", options)
	}
	if err != nil {
		return err
	}
	<-complete.Done()
	return ctx.Err()
}

func (h *objectHost) measure(ctx context.Context) (Measurement, error) {
	if h.table != nil {
		return h.measurePuts(ctx)
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	failed := make(chan error, 1)
	go func() { failed <- h.send(ctx) }()
	time.Sleep(h.load.WarmUp)
	cpu, start, before := cpuTime(), time.Now(), executed.Load()
	for range maxIntervals {
		if time.Sleep(h.load.Time); executed.Load() > before {
			break
		}
	}
	c := Measurement{Delivered: executed.Load() - before, Elapsed: time.Since(start), CPU: cpuTime() - cpu}
	select {
	case err := <-failed:
		return c, err
	default:
		stop()
		<-failed
		return c, nil
	}
}

// send keeps at most a window of messages in flight until ctx ends. Messages complete in order, so it
// waits only for the last of each part of the window.
func (h *objectHost) send(ctx context.Context) (err error) {
	var parts [4]replicated.Future[struct{}]
	shard, message := h.register.Shard(0), make([]byte, h.load.Size)
	for i := 0; err == nil && ctx.Err() == nil; i++ {
		last := &parts[i%len(parts)]
		if i >= len(parts) {
			if _, err = last.Reply(ctx); err == nil && h.load.Sync {
				err = last.Durable(ctx)
			}
		}
		for n := max(h.load.Window/len(parts), 1); n > 0 && err == nil; n-- {
			*last, err = set.Send(ctx, shard, message)
		}
	}
	return err
}
