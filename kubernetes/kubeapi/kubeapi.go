// Package kubeapi sends requests to the Kubernetes API from a pod. The driver needs three, which do not justify
// compiling client-go.
package kubeapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// serviceAccount is where the kubelet puts the credentials of a pod.
const serviceAccount = "/var/run/secrets/kubernetes.io/serviceaccount"

// A Client acts for the service account of a pod. It is safe for concurrent use.
type Client struct {
	Server    string // "https://HOST:PORT"
	Namespace string // of the pod
	TokenFile string // read for each request, because the kubelet replaces it every hour
	HTTP      *http.Client
}

// InPod reports whether this process runs in a pod.
func InPod() bool { return os.Getenv("KUBERNETES_SERVICE_HOST") != "" }

// Open returns the Client of the calling pod. It sends no request.
func Open() (*Client, error) {
	namespace, err1 := os.ReadFile(filepath.Join(serviceAccount, "namespace"))
	authority, err2 := os.ReadFile(filepath.Join(serviceAccount, "ca.crt"))
	if err := errors.Join(err1, err2); err != nil {
		return nil, hint.Add(errs.Wrap(errs.NotFound, err, "read the service account"), "run this in a pod of the chart")
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	return &Client{
		Server:    "https://" + net.JoinHostPort(os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")),
		Namespace: string(namespace), TokenFile: filepath.Join(serviceAccount, "token"),
		HTTP: &http.Client{
			Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}, Timeout: 30 * time.Second,
		},
	}, nil
}

// A Name identifies an object of the core API group.
type Name struct {
	Namespace string
	Resource  string // such as "secrets"
	Name      string
}

// Get decodes the JSON of an object into result. It fails with errs.NotFound if there is none, and otherwise with
// errs.Unavailable.
func (c *Client) Get(ctx context.Context, n Name, result any) error {
	return c.send(ctx, http.MethodGet, n, nil, result)
}

// Patch applies a JSON merge patch (RFC 7386) to an object. It fails like Get.
func (c *Client) Patch(ctx context.Context, n Name, patch any) error {
	body, err := json.Marshal(patch)
	if err != nil {
		return err
	}
	return c.send(ctx, http.MethodPatch, n, bytes.NewReader(body), new(struct{}))
}

func (c *Client) send(ctx context.Context, method string, n Name, body io.Reader, result any) (err error) {
	kind := errs.Unavailable
	defer func() {
		if err != nil {
			err = errs.New(kind, "ask Kubernetes for %s %s/%s: %v", n.Resource, n.Namespace, n.Name, err)
		}
	}()
	token, err := os.ReadFile(c.TokenFile)
	if err != nil {
		return err
	}
	path := "/api/v1/namespaces/" + url.PathEscape(n.Namespace) + "/" + n.Resource + "/" + url.PathEscape(n.Name)
	req, err := http.NewRequestWithContext(ctx, method, c.Server+path, body)
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+string(token))
	req.Header.Set("Content-Type", "application/merge-patch+json")
	resp, err := c.HTTP.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		var status struct{ Message, Reason string }
		_ = json.NewDecoder(resp.Body).Decode(&status) // a proxy may have answered
		if status.Reason == "NotFound" {
			kind = errs.NotFound
		}
		return errors.New(resp.Status + ": " + status.Message)
	}
	return json.NewDecoder(resp.Body).Decode(result)
}
