package accede

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
)

// A process usually has one coordinator, but a test suite may start many.
const maxProofKeys = 8

// proofKeys has the secrets from which proofs are made, the latest first. An outsider can guess an XID, but not its proof.
var proofKeys struct {
	sync.Mutex
	all []string
}

type proofCheck struct {
	XID   uint64 `json:"xid,string"`
	Proof string `json:"proof"`
}

func learnProofKey(answer reply) {
	key := string(answer.ProofKey)
	if key == "" {
		return
	}
	proofKeys.Lock()
	defer proofKeys.Unlock()
	// A new slice, because proofsOf reads the old one without the lock.
	all := []string{key}
	for _, known := range proofKeys.all {
		if known != key && len(all) < maxProofKeys {
			all = append(all, known)
		}
	}
	proofKeys.all = all
}

// proofsOf returns a proof for each coordinator whose key this process has.
func proofsOf(xid XID) (proofs []string) {
	proofKeys.Lock()
	keys := proofKeys.all
	proofKeys.Unlock()
	for _, key := range keys {
		hash := hmac.New(sha256.New, []byte(key))
		hash.Write([]byte(xid.String()))
		proofs = append(proofs, hex.EncodeToString(hash.Sum(nil)[:16]))
	}
	return proofs
}

// outgoingProof returns the value of the [ProofHeader]. A process has to ask for the key only while all its XIDs have
// come from [WithXID].
func outgoingProof(ctx context.Context, client *Client, xid XID) string {
	proofs := proofsOf(xid)
	if len(proofs) == 0 {
		if _, err := askAboutProof(ctx, client, proofCheck{}); err != nil {
			slog.WarnContext(ctx, "accede: a call has no proof, and may be refused", "xid", xid.String(), "error", err)
		}
		proofs = proofsOf(xid)
	}
	return strings.Join(proofs, ",")
}

// checkProof returns a [*HeaderError] or an [*IncompleteError] if a request must not join the transaction that it names.
func checkProof(ctx context.Context, client *Client, xid XID, headers http.Header) error {
	header := strings.Join(headerValues(headers, ProofHeader), ",")
	given := strings.Split(header, ",")
	for _, own := range proofsOf(xid) {
		if slices.ContainsFunc(given, func(other string) bool { return hmac.Equal([]byte(own), []byte(strings.TrimSpace(other))) }) {
			return nil
		}
	}
	// Only the coordinator knows whether a transaction needs a proof.
	isAccepted, err := askAboutProof(ctx, client, proofCheck{uint64(xid), header})
	switch {
	case err != nil:
		// The error names the coordinator's address, which is not for outsiders.
		slog.WarnContext(ctx, "accede: cannot check the proof of a request", "xid", xid.String(), "error", err)
		return &IncompleteError{xid, "nothing was done, because the coordinator did not say whether the request may join it"}
	case !isAccepted:
		slog.WarnContext(ctx, "accede: refused a request without a valid proof", "xid", xid.String())
		return &HeaderError{"the request names transaction " + xid.String() + " without a valid " + ProofHeader +
			", so nothing was done; send it through Accede's client or with SetHeaders, upgrade every service that passes it on, " +
			"let gateways pass that header, and give all services the same coordinator"}
	}
	return nil
}

// askAboutProof also learns the key, which is all that an empty check asks for.
func askAboutProof(ctx context.Context, client *Client, check proofCheck) (isAccepted bool, err error) {
	if client, err = client.orDefault(); err != nil {
		return false, err
	}
	answer, err := client.send(ctx, methodCheckProof, check, retryPolicy{patience: beginPatience, blocks: releaseWait})
	learnProofKey(answer)
	return answer.Accepted, err
}
