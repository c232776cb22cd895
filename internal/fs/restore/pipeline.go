package restore

import (
	"cmp"
	"context"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// linger is how long an interrupted restore waits for its operations.
const linger = 2 * time.Second

// A pipeline submits operations without waiting for each.
type pipeline struct {
	rs      *Restorer
	ctx     index.Scope
	pending []pendingOp
	applied map[opID]bool // receives the operations that have succeeded
	err     error         // the first failure, after which nothing more is submitted
}

type pendingOp struct {
	sub  ids.Subgroup
	op   []byte
	call state.Call
	then func(state.Result, error) error
}

// submit submits an operation. wait passes its outcome to then, which returns any failure.
func (p *pipeline) submit(sub ids.Subgroup, op, data []byte, then func(state.Result, error) error) {
	if p.err != nil {
		return
	}
	call, err := p.rs.fs.Submit(p.ctx, sub, op, data)
	if err != nil {
		p.err = cmp.Or(then(state.Result{}, err), err)
		return
	}
	p.pending = append(p.pending, pendingOp{sub, op, call, then})
}

// wait waits for the submitted operations, and returns the first failure.
func (p *pipeline) wait() error {
	pending := p.pending
	p.pending = nil
	ctx, cancel := lingering(p.ctx, p.rs.ctx)
	defer cancel()
	for _, o := range pending {
		res, err := o.call.Wait(ctx)
		if state.KindOf(err) == errs.Interrupted {
			p.rs.fs.Tasks.Start(func() {
				if res, err := o.call.Wait(p.rs.ctx); err == nil {
					p.rs.fs.Bypassed(o.sub, res.Timestamp, o.op)
				}
			})
		} else if err == nil && res.Kind != errs.OK {
			err = res.Kind
		} else if err == nil {
			p.applied[opID{o.sub, res.Timestamp}] = true
			p.rs.fs.Bypassed(o.sub, res.Timestamp, o.op)
			p.err = cmp.Or(p.err, p.rs.fs.Announce(ctx, o.sub, o.op))
		}
		p.err = cmp.Or(p.err, o.then(res, err))
	}
	return p.err
}

// lingering returns a context that ends linger after ctx does, or with mount. An interrupted
// restore uses it to learn what it has created.
func lingering(ctx, mount context.Context) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancel(mount)
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(linger, cancel) })
	return longer, func() {
		stop()
		cancel()
	}
}

// remove submits the removal of a name, which may be gone already.
func (p *pipeline) remove(path string, dir ids.Ino, name string, isDir bool) {
	op := namespace.Unlink{Parent: dir, Name: name}.Encode()
	if isDir {
		op = namespace.Rmdir{Parent: dir, Name: name}.Encode()
	}
	p.submit(ids.Namespace, op, nil, func(_ state.Result, err error) error {
		if state.KindOf(err) == errs.NotFound {
			return nil
		}
		return stepError(path, err)
	})
}
