package dial

import (
	"context"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/clock"
)

// Issue returns a new client token, which is valid for ten minutes. issuer is a token from dfs token create --issuer.
//
// Issue tries the nodes in that token until ctx ends, and then fails with errs.Unavailable. It fails with
// errs.AccessDenied if they reject the token, and with errs.NotFound if the directory does not exist.
func Issue(ctx context.Context, issuer string, o clientlink.Order) (token string, err error) {
	w, err := order(ctx, issuer, clientlink.Issue, o)
	return w.Token, err
}

// Withdraw revokes the clients that an order describes, and deletes their tokens, used or not. When it returns, no
// further operation of theirs takes effect, and their locks are released. It fails like Issue.
func Withdraw(ctx context.Context, issuer string, o clientlink.Order) error {
	_, err := order(ctx, issuer, clientlink.Withdraw, o)
	return err
}

func order(ctx context.Context, issuer string, a clientlink.Action, o clientlink.Order) (w clientlink.Welcome, _ error) {
	t, err := identity.ParseToken(issuer)
	if err != nil {
		return w, hint.Add(errs.Wrap(errs.AccessDenied, err, "read the issuer token"),
			"copy the whole line that dfs token create --issuer printed")
	}
	key, err := identity.NewKey() // TLS needs one, but only the token counts
	if err != nil {
		return w, err
	}
	state := State{Cluster: t.Cluster, Authority: t.Authority}
	d := NewDialer(state, key, "issuer", clock.New(clock.Machine(time.Now), clock.State{}))
	d.Hello.Token = t.Encode()
	d.Hello.Order = o
	g, err := d.DialAny(ctx, nil, t.Addresses, a, func(error) {})
	if errs.KindOf(err) == errs.Unavailable {
		err = hint.Add(err, "check that the nodes run and are reachable; if all have moved, create a new issuer token")
	}
	if err != nil {
		return w, err
	}
	g.Conn.Close()
	return g.Welcome, nil
}
