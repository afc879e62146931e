# `make image` builds this. Its context is a folder that deploy/docker/build.sh fills, so no other image is needed.
FROM scratch
COPY root/ /
COPY --chown=2379:2379 state/ /var/lib/
ENV PATH=/usr/bin:/bin
# A number, so that Kubernetes can verify that it is not root.
USER 2379:2379
WORKDIR /var/lib/holdfast
VOLUME /var/lib/holdfast
EXPOSE 2379 2380
ENTRYPOINT ["/usr/bin/holdfast"]
CMD ["serve", "--help"]
