package identity

import (
	"crypto/ed25519"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Name is the identity in a node certificate.
type Name struct {
	Cluster    string
	Node       ids.NodeID
	AdmittedAt int64 // time of the node's admission, in Unix seconds (ID2)
}

// ValidCluster reports whether s is a valid cluster name: 1 to 64 ASCII letters, digits, dots,
// hyphens or underscores. Such a name never needs quoting.
func ValidCluster(s string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_"
	return s != "" && len(s) <= 64 && strings.Trim(s, allowed) == ""
}

func (n Name) validate() error {
	if !ValidCluster(n.Cluster) || n.Node == 0 || n.AdmittedAt <= 0 {
		return errs.New(errs.Invalid, "invalid node name %+v", n)
	}
	return nil
}

func (n Name) url() *url.URL {
	return &url.URL{Scheme: "dfs", Path: fmt.Sprintf("/%s/%d/%d", n.Cluster, n.Node, n.AdmittedAt)}
}

// NameOf extracts the name from a node certificate, and returns errs.AccessDenied for any other
// certificate. It does not verify the certificate; see Authority.Verify.
func NameOf(cert *x509.Certificate) (Name, error) {
	bad := errs.New(errs.AccessDenied, "not a node certificate")
	if len(cert.URIs) != 1 || cert.URIs[0].Scheme != "dfs" || cert.URIs[0].Host != "" || cert.IsCA {
		return Name{}, bad
	}
	parts := strings.Split(cert.URIs[0].Path, "/")
	if len(parts) != 4 || parts[0] != "" {
		return Name{}, bad
	}
	node, err1 := strconv.ParseUint(parts[2], 10, 32)
	issue, err2 := strconv.ParseInt(parts[3], 10, 64)
	n := Name{Cluster: parts[1], Node: ids.NodeID(node), AdmittedAt: issue}
	if err1 != nil || err2 != nil || n.validate() != nil || n.url().String() != cert.URIs[0].String() {
		return Name{}, bad
	}
	return n, nil
}

// Verify checks that the CA issued cert to a node and that cert is valid at time now (ID1). It
// returns the node's name, or errs.AccessDenied.
func (a *Authority) Verify(cert *x509.Certificate, now time.Time) (Name, error) {
	if _, ok := cert.PublicKey.(ed25519.PublicKey); !ok {
		return Name{}, errs.New(errs.AccessDenied, "a certificate is not for an Ed25519 key")
	}
	roots := x509.NewCertPool()
	roots.AddCert(a.Cert)
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		_, err := cert.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage}})
		if err != nil {
			return Name{}, a.explain(cert, now, err)
		}
	}
	return NameOf(cert)
}

// explain converts a verification error into a message with the cause and a remedy.
func (a *Authority) explain(cert *x509.Certificate, now time.Time, err error) error {
	subject := "a certificate"
	if name, err := NameOf(cert); err == nil {
		subject = fmt.Sprintf("the certificate of node %d of cluster %q", name.Node, name.Cluster)
	}
	const form = "2006-01-02T15:04:05Z07:00"
	var unknown x509.UnknownAuthorityError
	switch {
	case errors.As(err, &unknown) && cert.Issuer.CommonName == a.Cert.Subject.CommonName &&
		generation(cert.Issuer) != a.Generation():
		return errs.New(errs.AccessDenied,
			"%s is from generation %d of the cluster's keys, and this node has generation %d",
			subject, generation(cert.Issuer), a.Generation())
	case errors.As(err, &unknown):
		return errs.New(errs.AccessDenied,
			"%s was not signed by this cluster, %s: add nodes with dfs token create here and dfs join there",
			subject, a.Fingerprint().Short())
	case now.After(cert.NotAfter):
		return errs.New(errs.AccessDenied,
			"%s expired at %s (now %s): compare the clocks; a node renews its certificate if it has keys/authority.key",
			subject, cert.NotAfter.UTC().Format(form), now.UTC().Format(form))
	}
	return errs.Wrap(errs.AccessDenied, err, "%s is invalid", subject)
}
