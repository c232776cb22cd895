package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"

	"dfs/internal/leaf/ids"
)

// process is the parent's handle on a worker process.
type process struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	enc *json.Encoder
	dec *json.Decoder
}

// workerPool is a host that runs each member in its own worker process.
type workerPool struct {
	all  []*process
	view ids.ViewID
}

// startWorkers starts n workers and sends each the join command, completed with its rank and all
// addresses. Embedded nodes join one after the other.
func startWorkers(
	ctx context.Context, n int, start func(context.Context) *exec.Cmd, join command,
) (_ *workerPool, err error) {
	w := &workerPool{}
	defer func() {
		if err != nil {
			_ = w.close()
			err = preferContextErr(ctx, err)
		}
	}()
	var addrs []string
	for range n {
		p := &process{cmd: start(ctx)}
		if p.in, err = p.cmd.StdinPipe(); err != nil {
			return nil, err
		}
		out, err := p.cmd.StdoutPipe()
		if err != nil {
			return nil, err
		}
		p.enc, p.dec = json.NewEncoder(p.in), json.NewDecoder(out)
		if err := p.cmd.Start(); err != nil {
			return nil, fmt.Errorf("start a member: %w", err)
		}
		w.all = append(w.all, p)
		r, err := p.readReply()
		if err != nil {
			return nil, err
		}
		addrs = append(addrs, r.Addr)
	}
	if join.Do == "node" {
		return w, w.formCluster(join)
	}
	_, err = w.broadcast(func(r ids.Rank) command {
		join.Rank, join.Addrs = r, addrs
		return join
	})
	return w, err
}

// formCluster sends the node command to each worker, with the token from the one before.
func (w *workerPool) formCluster(join command) error {
	for rank, p := range w.all {
		join.Rank = ids.Rank(rank)
		if err := p.enc.Encode(join); err != nil {
			return fmt.Errorf("send command to member process: %w", err)
		}
		r, err := p.readReply()
		if err != nil {
			return err
		}
		join.Token = r.Token
	}
	return nil
}

// pids returns the process IDs of the workers.
func (w *workerPool) pids() (all []int) {
	for _, p := range w.all {
		all = append(all, p.cmd.Process.Pid)
	}
	return all
}

// preferContextErr replaces a non-nil err with the error of ctx if ctx is done. Cancellation kills
// the workers, so their errors are then meaningless.
func preferContextErr(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// readReply waits for the worker's next reply.
func (p *process) readReply() (r reply, err error) {
	if err := p.dec.Decode(&r); err != nil {
		return r, fmt.Errorf("read reply from member process: %w", err)
	}
	if r.Err != "" {
		return r, errors.New(r.Err)
	}
	return r, nil
}

// broadcast sends a command to every worker and waits for all replies.
func (w *workerPool) broadcast(o func(r ids.Rank) command) ([]reply, error) {
	for r, p := range w.all {
		if err := p.enc.Encode(o(ids.Rank(r))); err != nil {
			return nil, fmt.Errorf("send command to member process: %w", err)
		}
	}
	replies, all := make([]reply, len(w.all)), error(nil)
	for i, p := range w.all {
		var err error
		replies[i], err = p.readReply()
		all = errors.Join(all, err)
	}
	return replies, all
}

func (w *workerPool) run(load Load, raw bool, profileName string) ([]Measurement, error) {
	w.view++
	_, err := w.broadcast(func(ids.Rank) command { return command{Do: "prepare", Load: load, Raw: raw, View: w.view} })
	if err != nil {
		return nil, err
	}
	replies, err := w.broadcast(func(r ids.Rank) command {
		o := command{Do: "go"}
		if profileName != "" {
			o.Profile = fmt.Sprintf("%s.%d", profileName, r+1)
		}
		return o
	})
	if err != nil {
		return nil, err
	}
	counts := make([]Measurement, len(replies))
	for i := range replies {
		counts[i] = replies[i].Count
	}
	_, err = w.broadcast(func(ids.Rank) command { return command{Do: "end"} })
	return counts, err
}

// close closes the input of each worker and waits for all to exit.
func (w *workerPool) close() error {
	var all error
	for _, p := range w.all {
		_ = p.in.Close()
	}
	for _, p := range w.all {
		all = errors.Join(all, p.cmd.Wait())
	}
	return all
}
