package member

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/membership"
	"dfs/internal/rpc"
	"dfs/kubernetes/kubeapi"
)

// The keys of the published Secret.
const (
	tokenKey   = "token"   // the issuer token of the driver
	membersKey = "members" // the addresses of the nodes, separated by spaces

	formatPrefix = "format-" // see formatKey
)

const (
	tokenLifetime = 365 * 24 * time.Hour
	renewBefore   = 30 * 24 * time.Hour // the old token works until the kubelets have passed on the new one
)

// publish keeps the Secret up to date until ctx ends, whenever this node is the first of the view.
func (p Pod) publish(ctx context.Context, list *membership.List) {
	log, reported, unpublished := p.Logger(slog.LevelInfo), "", ""
	for pause := period; tasks.Sleep(ctx, pause); {
		st, err := control.GetStatus(ctx, p.Data)
		if err != nil || st.Phase != control.Serving || !isFirst(st) {
			continue
		}
		formed := list.Formed(st, false)
		if formed {
			pause = recheckPeriods * period
		}
		if err := p.update(ctx, st, formed, &unpublished); err == nil {
			reported = ""
		} else if ctx.Err() == nil && err.Error() != reported {
			reported = err.Error()
			log.Warn("failed to update the driver's Secret; retrying", "reason", err)
		}
	}
}

func isFirst(st *control.Status) bool {
	return !slices.ContainsFunc(st.Members, func(m control.Member) bool { return m.Node < st.Node })
}

// A secret is a Secret of the Kubernetes API. As a patch, it fails unless ResourceVersion is current or empty.
type secret struct {
	Metadata struct {
		ResourceVersion string `json:"resourceVersion,omitempty"`
	} `json:"metadata"`
	Data map[string][]byte `json:"data"`
}

func (p Pod) secretName() kubeapi.Name {
	return kubeapi.Name{Namespace: p.API.Namespace, Resource: "secrets", Name: p.Published}
}

// mayFound fails if the Secret tells of an earlier cluster. An empty one in its place would look healthy, and the
// driver would report all volumes as deleted.
func (p Pod) mayFound(ctx context.Context) error {
	var s secret
	if err := p.API.Get(ctx, p.secretName(), &s); err != nil || len(s.Data[membersKey]) == 0 {
		return err
	}
	return hint.Add(errs.New(errs.Exists, "there has been a cluster with the nodes %s", s.Data[membersKey]),
		"bring their volumes back, or give all its files up: "+
			"kubectl patch secret -n %s %s --type merge -p '{\"data\":null}'",
		p.API.Namespace, p.Published)
}

// update writes the Secret if it is out of date. Two nodes may both be first during a change of the view;
// one of them then fails. formed is the result of membership.List.Formed, which says nothing once the cluster has shrunk.
//
// unpublished keeps a new token from one call to the next until the Secret has it. The cluster remembers even a revoked
// token until it expires, so a Secret that cannot be written must not cost one for each attempt.
func (p Pod) update(ctx context.Context, st *control.Status, formed bool, unpublished *string) error {
	name := p.secretName()
	var old secret
	if err := p.API.Get(ctx, name, &old); err != nil {
		return err
	}
	if !formed && len(old.Data[membersKey]) == 0 { // the loss of one disk could undo it, so it must not get any files
		return nil
	}
	var addresses []string
	for _, n := range st.Nodes {
		addresses = append(addresses, n.Address)
	}
	patch := secret{old.Metadata, map[string][]byte{membersKey: []byte(strings.Join(addresses, " "))}}
	published := string(old.Data[tokenKey])
	valid, err := p.isValid(ctx, published)
	if err != nil {
		return err
	}
	if !valid {
		if *unpublished, err = p.ensureToken(ctx, *unpublished); err != nil {
			return err
		}
		patch.Data[tokenKey] = []byte(*unpublished)
	} else if *unpublished != "" && *unpublished != published { // another node was faster
		if _, err := control.RevokeToken.Call(ctx, p.Data, *unpublished); err != nil && !errors.Is(err, errs.NotFound) {
			return err
		}
	}
	if !valid || !slices.Equal(patch.Data[membersKey], old.Data[membersKey]) {
		if err := p.API.Patch(ctx, name, patch); err != nil {
			return err
		}
	}
	*unpublished = ""
	return nil
}

// ensureToken returns text if it is a valid token, and otherwise a new one.
func (p Pod) ensureToken(ctx context.Context, text string) (string, error) {
	if valid, err := p.isValid(ctx, text); valid || err != nil {
		return text, err
	}
	issued, err := control.CreateClientToken.Call(ctx, p.Data,
		control.ClientTokenRequest{Issuer: true, Lifetime: tokenLifetime})
	return issued.Token, err
}

// isValid reports whether text is a token that this cluster will accept for a good while.
func (p Pod) isValid(ctx context.Context, text string) (bool, error) {
	token, err := identity.ParseToken(text)
	if err != nil || time.Until(token.Expires) < renewBefore {
		return false, nil
	}
	tokens, err := control.ListTokens.Call(ctx, p.Data, rpc.None{})
	return slices.ContainsFunc(tokens, func(t control.Token) bool {
		return strings.HasPrefix(token.Digest(), t.ID) && t.State == control.TokenValid
	}), err
}
