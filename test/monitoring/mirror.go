//go:build linux

package main

import (
	"context"
	"errors"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// startMirror makes the cluster mirror two topics of c.source, and waits until the link has no problem.
func (c *cluster) startMirror() error {
	err := commandAt(c.ctx, c.source, "topic create mirrored-slow")
	if err := errors.Join(err, commandAt(c.ctx, c.source, "topic create mirrored-gone")); err != nil {
		return err
	}
	return c.retry(func(ctx context.Context) error {
		err := c.command(ctx, "mirror start --topics mirrored-.* --groups mirrored-.* --from "+c.source.Listen)
		return errors.Join(err, c.command(ctx, "mirror status"))
	})
}

// throttleMirror writes more records to the source than the link can copy during the test.
func throttleMirror(ctx context.Context, c *cluster) error {
	client, err := c.newClient(kgo.SeedBrokers(c.source.Listen), kgo.DefaultProduceTopic("mirrored-slow"))
	if err != nil {
		return err
	}
	err = c.retry(func(ctx context.Context) error { return c.command(ctx, "mirror start --rate 1KiB/s") })
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	for i := 0; i < 5 && err == nil; i++ {
		err = client.ProduceSync(ctx, kgo.StringRecord(strings.Repeat("x", 600<<10))).FirstErr()
	}
	return err
}

func deleteTopicOfSource(ctx context.Context, c *cluster) error {
	return commandAt(ctx, c.source, "topic delete mirrored-gone --yes")
}

func killSource(_ context.Context, c *cluster) error {
	c.running.Delete(c.source)
	return c.source.Kill()
}
