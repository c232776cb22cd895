package client

import (
	"context"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/clock"
)

// Enroll redeems a client token and saves the credentials in c.Data, replacing any from another
// token. It does nothing if c.Data was already enrolled with this token, or if token is empty and
// c.Data has credentials. It fails with errs.AccessDenied if the cluster rejects the token, and
// with errs.Busy if c.Data is in use.
func Enroll(ctx context.Context, token string, c Config) error {
	var t identity.Token
	if token != "" {
		var err error
		if t, err = identity.ParseToken(token); err != nil {
			return hint.Add(err, "copy the whole line that dfs token create --client printed")
		}
		if !t.Client {
			return hint.Add(errs.New(errs.AccessDenied, "the token admits a node, not a client mount"),
				"use it with dfs join, or create a client token: dfs token create --client")
		}
	}
	data, err := openData(ctx, c.Data, token != "")
	if err != nil {
		return err
	}
	defer data.lock.Release()
	if token == "" || data.state.Token == t.Digest() {
		return nil
	}
	data.state = state{Cluster: t.Cluster, Authority: t.Authority, Token: t.Digest(), Addresses: t.Addresses}
	d := newDialer(data.state, data.key, c.Mount, clock.New(clock.Machine(time.Now), clock.State{}))
	d.hello.Token = t.Encode()
	ctx, cancel := withTimeout(ctx, c.Timeout)
	defer cancel()
	g, err := d.dialAny(ctx, c.Addresses, t.Addresses, clientlink.Enroll, func(error) {})
	if err != nil {
		return err
	}
	g.nc.Close()
	data.state.Client = g.Client
	return data.save()
}
