# Three members that find each other by the name of their headless service. README.md describes the
# secret and the image.
apiVersion: v1
kind: Service
metadata:
  name: memberlist
spec:
  clusterIP: None
  # A member must find the others before it is ready.
  publishNotReadyAddresses: true
  selector:
    app: memberlist
  ports:
    - name: packets
      port: 7946
      protocol: UDP
    - name: streams
      port: 7946
      protocol: TCP
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: memberlist
spec:
  serviceName: memberlist
  replicas: 3
  podManagementPolicy: Parallel
  # Name servers cache addresses for 30 s. After a faster rollout, the last pod would get only those
  # of deleted pods.
  minReadySeconds: 30
  selector:
    matchLabels:
      app: memberlist
  template:
    metadata:
      labels:
        app: memberlist
    spec:
      terminationGracePeriodSeconds: 15
      # The agent finds its seeds by DNS, and never calls the API server.
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # The group of the secret's file.
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: agent
          image: localhost/memberlist-agent:0.4.0
          imagePullPolicy: IfNotPresent
          args:
            - --name=$(POD_NAME)
            - --bind=$(POD_IP)
            - --join=memberlist.$(NAMESPACE).svc
            # Pods of another cluster may get the address of a former member.
            - --label=$(NAMESPACE)/memberlist
            # The secret only admits pods. They receive the current traffic key from the members.
            - --join-key-file=/etc/memberlist/keyring.json
            - --rotate-every=30d
            # All addresses of IPv4 and IPv6: probes dial the pod's address, and
            # `kubectl port-forward` dials localhost.
            - --http=[::]:8080
            - --socket=/run/memberlist/agent.sock
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            - {name: packets, containerPort: 7946, protocol: UDP}
            - {name: streams, containerPort: 7946, protocol: TCP}
            - {name: http, containerPort: 8080, protocol: TCP}
          # Without requests, a busy host starves or evicts this pod first. Raise them for a large
          # cluster. There is no CPU limit, because throttling delays the answers to pings.
          resources:
            requests: {cpu: 100m, memory: 64Mi}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: run, mountPath: /run/memberlist}
            # With `subPath`, the file would not follow edits of the secret.
            - {name: keyring, mountPath: /etc/memberlist, readOnly: true}
      volumes:
        - name: run
          emptyDir: {medium: Memory}
        - name: keyring
          secret: {secretName: memberlist, defaultMode: 0440}
