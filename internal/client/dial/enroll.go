package dial

import (
	"context"
	"errors"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/clock"
)

// An Enrolment holds the parameters of Enroll.
type Enrolment struct {
	Token     string
	Data      string   // the client's data directory
	Place     string   // see NewDialer
	Program   bool     // the client calls objects, and mounts nothing
	Addresses []string // of nodes to try before those in the token
}

// Enroll redeems a client token and saves the credentials in e.Data, replacing any from another
// token. It only opens e.Data if that was already enrolled with this token, or if the token is empty.
// It fails with errs.AccessDenied if the cluster rejects the token, and with errs.Busy if e.Data is in
// use. The caller must close the result.
func Enroll(ctx context.Context, e Enrolment) (*Dir, error) {
	if e.Token == "" {
		return Open(ctx, e.Data, false)
	}
	t, err := identity.ParseToken(e.Token)
	if err != nil {
		return nil, hint.Add(err, "copy the whole line that dfs token create --client printed")
	}
	if !t.Client {
		return nil, hint.Add(errs.New(errs.AccessDenied, "the token admits a node, not a client"),
			"use it with dfs join, or create a client token: dfs token create --client")
	}
	data, err := Open(ctx, e.Data, true)
	if err != nil || data.State.Token == t.Digest() {
		return data, err
	}
	data.State = State{Cluster: t.Cluster, Authority: t.Authority, Token: t.Digest(), Addresses: t.Addresses}
	d := NewDialer(data.State, data.Key, e.Place, clock.New(clock.Machine(time.Now), clock.State{}))
	d.Hello.Token = t.Encode()
	d.Hello.Program = e.Program
	g, err := d.DialAny(ctx, e.Addresses, t.Addresses, clientlink.Enroll, func(error) {})
	if err == nil {
		g.Conn.Close()
		data.Seen.Clear() // it may be another cluster
		data.State.UseFormat(g.Format)
		data.State.Client = g.Client
		data.State.ReadOnly = g.Grant.ReadOnly
		err = errors.Join(data.Save(), d.trust.saveIn(data))
	}
	if err != nil {
		data.Close()
		return nil, err
	}
	return data, nil
}
