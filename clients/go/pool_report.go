package accede

import (
	"context"
	"strconv"
	"time"

	"accede/internal/gate"
)

const poolReportTimeout = time.Second

// reportPool tries only once, because the gate soon has a newer report. c is nil for the default client.
func (c *Client) reportPool(report gate.Report) (gate.Advice, error) {
	c, err := c.orDefault()
	if err != nil {
		return gate.Advice{}, err
	}
	answer, err := c.send(context.Background(), methodReportPool, map[string]any{
		"pool": report.Pool, "size": report.Size, "waiting": decimals(report.Waiting), "admitted": decimals(report.Admitted),
	}, retryPolicy{blocks: poolReportTimeout})
	if err != nil {
		return gate.Advice{}, err
	}
	advice := gate.Advice{IsContended: *answer.Contended}
	for _, holder := range answer.Holders {
		xid, err := strconv.ParseUint(holder, 10, 64)
		if err != nil {
			return gate.Advice{}, err
		}
		advice.Holders = append(advice.Holders, xid)
	}
	return advice, nil
}

func decimals(xids []uint64) []string {
	texts := make([]string, len(xids))
	for i, xid := range xids {
		texts[i] = strconv.FormatUint(xid, 10)
	}
	return texts
}
