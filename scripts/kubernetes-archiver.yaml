# An archiver that copies all logs to S3. Follow bookie/docs/deploy.md up to `archive init`, enter the image and the
# URL below, and create two secrets. In archiver.toml, set certs = ".".
#
#   kubectl create secret generic inkfast-archiver --from-file=archiver.toml \
#     --from-file=certs/{ca.pem,client-archiver.{pem,key}}
#   kubectl create secret generic inkfast-s3 --from-env-file=aws.env   # the AWS_* variables
apiVersion: apps/v1
kind: Deployment
metadata:
  name: inkfast-archiver
spec:
  # A second archiver, as during an update, is safe, but adds no speed.
  replicas: 1
  selector:
    matchLabels: {app: inkfast-archiver}
  template:
    metadata:
      labels: {app: inkfast-archiver}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7180"}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: archiver
          image: registry.example.com/inkfast:VERSION
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [inkfast, --config, /etc/inkfast/archiver.toml]
          args: [archive, copy, "s3://BUCKET/PREFIX", "*", --every, 5m, --http, "0.0.0.0:7180"]
          envFrom:
            - secretRef: {name: inkfast-s3}
          ports:
            - {name: http, containerPort: 7180, protocol: TCP}
          resources:
            requests: {cpu: 250m, memory: 256Mi}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            timeoutSeconds: 5
          volumeMounts:
            - {name: certs, mountPath: /etc/inkfast, readOnly: true}
      volumes:
        - name: certs
          secret:
            secretName: inkfast-archiver
            defaultMode: 0440
