package accede.spring;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.asm.ClassReader;
import org.springframework.asm.ClassVisitor;
import org.springframework.asm.Handle;
import org.springframework.asm.MethodVisitor;
import org.springframework.asm.Opcodes;
import org.springframework.asm.SpringAsmInfo;
import org.springframework.asm.Type;

/** Finds calls of a bean's method from the bean's own code. No proxy sees them, so only the bytecode can tell. */
final class SelfCalls extends ClassVisitor {
    private final Method target;
    /** The internal names of the bean's class and its superclasses. */
    private final List<String> owners;
    private final List<String> callers = new ArrayList<>();

    private SelfCalls(Method target, List<String> owners) {
        super(SpringAsmInfo.ASM_VERSION);
        this.target = target;
        this.owners = owners;
    }

    static List<String> callersOf(Class<?> type, Method target) {
        var classes = new ArrayList<Class<?>>();
        for (Class<?> each = type; each != Object.class && each != null; each = each.getSuperclass()) {
            classes.add(each);
        }
        var finder = new SelfCalls(target, classes.stream().map(Type::getInternalName).toList());
        classes.stream().flatMap(each -> Stream.of(each.getNestMembers()).filter(member -> member == each
                || member.getEnclosingClass() == each && !Modifier.isStatic(member.getModifiers())))
                .forEach(finder::read);
        return finder.callers;
    }

    private void read(Class<?> type) {
        try (InputStream code = type.getResourceAsStream("/" + Type.getInternalName(type) + ".class")) {
            // A generated class has no file.
            if (code != null) {
                new ClassReader(code).accept(this, ClassReader.SKIP_DEBUG | ClassReader.SKIP_FRAMES);
            }
        } catch (IOException error) {
            throw new IllegalStateException("cannot read " + type.getName(), error);
        }
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] errors) {
        // These pass on a call that has come through the proxy. The last one supplies Kotlin's default arguments.
        if ((access & Opcodes.ACC_BRIDGE) != 0 || isTarget(name, descriptor) || name.endsWith("$default")) {
            return null;
        }
        return new MethodVisitor(SpringAsmInfo.ASM_VERSION) {
            @Override
            public void visitMethodInsn(int opcode, String owner, String called, String type, boolean isInterface) {
                if (owners.contains(owner) && isTarget(called, type)) {
                    callers.add(name);
                }
            }

            @Override
            public void visitInvokeDynamicInsn(String called, String type, Handle bootstrap, Object... arguments) {
                for (Object argument : arguments) {
                    if (argument instanceof Handle reference) {
                        visitMethodInsn(0, reference.getOwner(), reference.getName(), reference.getDesc(), false);
                    }
                }
            }
        };
    }

    private boolean isTarget(String name, String descriptor) {
        return name.equals(target.getName()) && descriptor.equals(Type.getMethodDescriptor(target));
    }
}
